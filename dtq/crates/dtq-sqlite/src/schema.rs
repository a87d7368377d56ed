//! Creates and checks the tables of the database file.

use rusqlite::{Connection, Transaction, TransactionBehavior};

use crate::errors::{JobError, JobResult};

/// Increment this with each change of the tables.
pub(crate) const VERSION: i64 = 16;

/// The application id of dtq's files: the letters `dtq` and a zero byte.
const APPLICATION: i64 = 0x6474_7100;

/// The version of a file that was imported into another store.
pub(crate) const RETIRED: i64 = -VERSION;

/// Creates the tables in a new file.
pub(crate) fn create(conn: &Connection) -> JobResult<()> {
    let tx = Transaction::new_unchecked(conn, TransactionBehavior::Immediate)?;
    if check(conn)? {
        return Ok(());
    }
    tx.execute_batch(include_str!("schema.sql"))?;
    tx.pragma_update(None, "user_version", VERSION)?;
    tx.pragma_update(None, "application_id", APPLICATION)?;
    Ok(tx.commit()?)
}

/// Returns true if the file has the tables, and false if it is new. Returns an error if it belongs
/// to another program or another version of dtq.
pub(crate) fn check(conn: &Connection) -> JobResult<bool> {
    let application: i64 = conn.pragma_query_value(None, "application_id", |row| row.get(0))?;
    let version: i64 = conn.pragma_query_value(None, "user_version", |row| row.get(0))?;
    let tables: i64 = conn.query_row("SELECT count(*) FROM sqlite_schema", (), |row| row.get(0))?;
    match application {
        0 if tables == 0 => Ok(false),
        APPLICATION if version == VERSION => Ok(true),
        APPLICATION if version == RETIRED => Err(JobError::Unusable(
            "the file was imported into Postgres; set DTQ_URL to that database, or repeat the import if it was \
             interrupted"
                .into(),
        )),
        APPLICATION => Err(JobError::Unusable(format!(
            "the file has schema version {version}, but this version of dtq needs {VERSION}; use the version of dtq \
             that wrote it, choose another file with DTQ_URL, or delete this one if its tasks are not needed"
        ))),
        _ => Err(JobError::Unusable("the database belongs to another program; give dtq a file of its own".into())),
    }
}
