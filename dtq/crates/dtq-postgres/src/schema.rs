//! Builds the script that creates the tables and the functions, by filling in the placeholders of `sql/install.sql`.
//!
//! An upgrade replaces all functions in place, while calls and the application's statements run in them. So a running
//! statement can call the next version's functions, and a release must follow these rules:
//!
//! - A function or a type gets a new name if its parameters, its fields or its duties to its callers change.
//! - A migration drops an old name only once [`OLDEST_VERSION`] has passed the last version that used it.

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
    contracts basics chores bounds queues notifications changes gates turns transitions history step_ends order keys
    enqueue merging schedules outbox clock_changes settle selection suspects claim resumptions cleanup attempts
    cancellation actions advance overrides manifests registry requests transactions arguments interface inspect repair
    import probe entry_points
};

/// A queue outruns its statistics, so the planner is left only index scans and nested loops. The settings end with the
/// function or the transaction, so they work behind a pooler, and never reach the application.
const SETTINGS: [(&str, &str); 11] = [
    ("search_path", "@schema@, pg_temp"),
    ("plan_cache_mode", "force_generic_plan"),
    ("jit", "off"),
    ("row_security", "off"),
    ("enable_seqscan", "off"),
    ("enable_bitmapscan", "off"),
    ("enable_hashjoin", "off"),
    ("enable_mergejoin", "off"),
    ("enable_hashagg", "off"),
    ("enable_memoize", "off"),
    ("enable_material", "off"),
];

/// Returns the name of a function that exists from a version on. Unlike a query of the version, looking it up cannot
/// fail.
pub(crate) fn marker(version: i32) -> String {
    format!("has_version_{version}")
}

/// Returns the script, which also grants `users` access to the store.
pub(crate) fn script(target: &Target, users: &[String]) -> String {
    let mut migrations = String::new();
    for (number, sql) in (1..).zip(MIGRATIONS) {
        // Both variables are declared in install.sql.
        migrations += &format!("IF _installed < {number} OR _lacks_tables THEN\n{sql}END IF;\n");
        migrations += &format!("CREATE OR REPLACE FUNCTION {}() RETURNS boolean RETURN true;\n\n", marker(number));
    }
    let functions = names_after(FUNCTIONS, &[" FUNCTION ", " AGGREGATE "]).map(str::to_owned);
    let set_configs = SETTINGS.map(|(name, value)| format!("pg_catalog.set_config('{name}', '{value}', true)"));
    let placeholders = [
        ("@migrations@", migrations.as_str()),
        ("@functions@", &repeatable(FUNCTIONS)),
        ("@settings@", &SETTINGS.map(|(name, value)| format!("SET {name} = {value}")).join("\n")),
        ("@set_configs@", &set_configs.join(",\n")),
        ("@shadowing@", include_str!("../sql/shadowing.sql")),
        ("@relations@", &array(names_after(&migrations, &[" IF NOT EXISTS ", " VIEW "]).map(str::to_owned))),
        ("@routines@", &array(functions.chain(entry_points()))),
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

/// Returns the names of the procedures, from the table in entry_points.sql.
fn entry_points() -> impl Iterator<Item = String> {
    let rows = FUNCTIONS.lines().filter_map(|line| line.strip_prefix("    ('")?.split_once('\''));
    rows.flat_map(|(operations, _)| operations.split(' ')).map(|operation| format!("run_{operation}"))
}

/// Makes the statements replace the functions that exist, and keep the types.
fn repeatable(sql: &str) -> String {
    let mut repeatable = String::new();
    for statement in sql.split_inclusive(";\n") {
        repeatable += &match names_after(statement, &[" TYPE "]).next() {
            Some(name) => format!("\nIF to_regtype('{name}') IS NULL THEN\n{}END IF;\n", statement.trim_start()),
            None => statement
                .replace("CREATE FUNCTION", "CREATE OR REPLACE FUNCTION")
                .replace("CREATE AGGREGATE", "CREATE OR REPLACE AGGREGATE"),
        };
    }
    repeatable
}

/// Returns an SQL array, such as `{queues,tasks}`.
fn array(names: impl Iterator<Item = String>) -> String {
    format!("{{{}}}", Vec::from_iter(names).join(","))
}

/// Quotes text as an SQL string. A dollar sign is escaped too, because it could end the script's own quotes.
fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''").replace('$', r"\x24"))
}
