//! Builds the script that creates the tables and the functions, by filling in the placeholders of `sql/install.sql`.
//!
//! How a routine is written decides what an upgrade does with it. One with a plain `CREATE` is dropped and created again.
//! One with `CREATE OR REPLACE` is *stable*: it is never dropped, so it keeps its grants and the objects that depend on it.

use crate::connection::url::Target;

/// Increment this in each release that changes a table or a function.
pub(crate) const VERSION: i32 = 1;

/// The oldest version whose requests the functions still understand. Users may skip compatible releases, so only a
/// breaking release may raise it, and no further than to the `VERSION` of the previous one: 0.3.x must accept 0.2.0.
const OLDEST_VERSION: i32 = 1;

/// The changes of the tables in each version. A version that changes only functions has an empty string.
const MIGRATIONS: [&str; VERSION as usize] =
    [concat!(include_str!("../sql/migrations/0001_tables.sql"), "\n", include_str!("../sql/migrations/0001_view.sql"))];

macro_rules! functions {
    ($($file:ident)*) => { concat!($(include_str!(concat!("../sql/functions/", stringify!($file), ".sql")), "\n"),*) };
}

/// A file may use the types of those before it.
const FUNCTIONS: &str = functions! {
    contracts basics bounds queues notifications changes gates turns transitions history step_ends order keys enqueue merging schedules
    outbox clock_changes settle selection suspects claim resumptions cleanup attempts cancellation actions advance overrides manifests
    registry requests transactions arguments interface inspect repair import probe entry_point
};

/// Returns the script, which also grants `users` access to the store.
pub(crate) fn script(target: &Target, users: &[String]) -> String {
    // Both variables are declared in install.sql.
    let guarded = |(number, sql)| format!("IF _installed < {number} OR _lacks_tables THEN\n{sql}END IF;\n\n");
    let migrations = (1..).zip(MIGRATIONS).map(guarded).collect::<String>();
    let placeholders = [
        ("@migrations@", migrations.as_str()),
        ("@functions@", FUNCTIONS),
        ("@settings@", include_str!("../sql/settings.sql")),
        ("@shadowing@", include_str!("../sql/shadowing.sql")),
        ("@relations@", &created_names(&migrations, &[" IF NOT EXISTS ", " VIEW "])),
        ("@routines@", &created_names(FUNCTIONS, &["CREATE FUNCTION ", " AGGREGATE "])),
        ("@stable_routines@", &created_names(FUNCTIONS, &["OR REPLACE FUNCTION ", "OR REPLACE PROCEDURE "])),
        ("@types@", &created_names(FUNCTIONS, &[" TYPE "])),
        ("@version@", &VERSION.to_string()),
        ("@oldest_version@", &OLDEST_VERSION.to_string()),
        ("@schema@", &target.quoted_schema()),
        ("@name@", &target.options.schema),
        ("@users@", &Vec::from_iter(users.iter().map(|user| literal(user))).join(", ")),
    ];
    let mut script = include_str!("../sql/install.sql").to_owned();
    // The order matters, because the inserted files contain the later placeholders.
    for (name, text) in placeholders {
        script = script.replace(name, text);
    }
    script
}

pub(crate) fn tables() -> impl Iterator<Item = &'static str> {
    MIGRATIONS.iter().flat_map(|sql| names_after(sql, &[" TABLE IF NOT EXISTS "]))
}

/// Returns the names that follow one of these keywords in a `CREATE` statement.
fn names_after<'a>(sql: &'a str, keywords: &[&str]) -> impl Iterator<Item = &'a str> {
    sql.lines().filter(|line| line.starts_with("CREATE ")).filter_map(|line| {
        let (_, rest) = keywords.iter().find_map(|keyword| line.split_once(keyword))?;
        rest.split([' ', '(', ';']).next()
    })
}

/// Returns the result of [`names_after`] as an SQL array, such as `{queues,tasks}`.
fn created_names(sql: &str, keywords: &[&str]) -> String {
    format!("{{{}}}", Vec::from_iter(names_after(sql, keywords)).join(","))
}

/// Quotes text as an SQL string. A dollar sign is escaped too, because it could end the script's own quotes.
fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''").replace('$', r"\x24"))
}
