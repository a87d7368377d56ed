//! Creates and checks the tables of the database file.

use rusqlite::{Connection, TransactionBehavior};

use super::errors::{JobError, JobResult};

/// The application id of dtq's files: the letters `dtq` and a zero byte.
const APPLICATION: i64 = 0x6474_7100;

const SCHEMA: &str = include_str!("schema.sql");

/// Returns the version that the schema gives its files.
fn own_version() -> JobResult<i64> {
    let number =
        SCHEMA.lines().find_map(|line| line.strip_prefix("PRAGMA user_version = ")?.strip_suffix(';')?.parse().ok());
    number.ok_or_else(|| JobError::Data("the built-in schema has no version; this is a bug in dtq".into()))
}

/// Creates the tables in a new file.
pub(crate) fn create(conn: &mut Connection) -> JobResult<()> {
    let tx = conn.transaction_with_behavior(TransactionBehavior::Immediate)?;
    if check(&tx)? {
        return Ok(());
    }
    tx.execute_batch(SCHEMA)?;
    tx.pragma_update(None, "application_id", APPLICATION)?;
    Ok(tx.commit()?)
}

/// Returns true if the file has the tables, and false if it is new. Returns an error if it belongs
/// to another program or another version of dtq.
pub(crate) fn check(conn: &Connection) -> JobResult<bool> {
    let application = number(conn, "application_id")?;
    let version = number(conn, "user_version")?;
    let tables: i64 = conn.query_row("SELECT count(*) FROM sqlite_schema", (), |row| row.get(0))?;
    let needed = own_version()?;
    match application {
        0 if tables == 0 => Ok(false),
        APPLICATION if version == needed => Ok(true),
        APPLICATION => Err(JobError::Data(format!(
            "the file has schema version {version}, but this version of dtq needs {needed}; use the version of dtq \
             that wrote it, choose another file with DTQ_URL, or delete this one if its tasks are not needed"
        ))),
        _ => Err(JobError::Data("the database belongs to another program; give dtq a file of its own".into())),
    }
}

fn number(conn: &Connection, pragma: &str) -> rusqlite::Result<i64> {
    conn.pragma_query_value(None, pragma, |row| row.get(0))
}
