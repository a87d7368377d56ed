//! Creates, checks and migrates the tables of the database file.

#[path = "migrations/payload_hashes.rs"]
mod payload_hashes;

use std::path::Path;
use std::time::Duration;

use dtq_core::internal::failpoint;
use rusqlite::{Connection, OpenFlags, Transaction, TransactionBehavior};

use crate::errors::{JobError, JobResult};

/// The oldest format that can be migrated.
const OLDEST_VERSION: i64 = 15;

/// The scripts that lead from there to each later format. A released one never changes.
const MIGRATIONS: &[&str] =
    &[include_str!("migrations/16.sql"), include_str!("migrations/17.sql"), include_str!("migrations/18.sql")];

/// The format of `schema.sql`. A file has it as its `user_version`, which an import into Postgres negates.
pub(crate) const VERSION: i64 = OLDEST_VERSION + MIGRATIONS.len() as i64;

/// The application id of dtq's files: the letters `dtq` and a zero byte.
const APPLICATION: i64 = 0x6474_7100;

/// Returns the `user_version` of a file, or `None` if it is new. Returns an error if it belongs to another program.
pub(crate) fn stored_version(conn: &Connection) -> JobResult<Option<i64>> {
    let application: i64 = conn.pragma_query_value(None, "application_id", |row| row.get(0))?;
    let tables: i64 = conn.query_row("SELECT count(*) FROM sqlite_schema", (), |row| row.get(0))?;
    match application {
        0 if tables == 0 => Ok(None),
        APPLICATION => Ok(Some(conn.pragma_query_value(None, "user_version", |row| row.get(0))?)),
        _ => Err(JobError::Unusable("the database belongs to another program; give dtq a file of its own".into())),
    }
}

/// Returns an error unless a file with this `user_version` has the current format, or can be migrated to it.
pub(crate) fn check_supported(version: i64) -> JobResult<()> {
    if (OLDEST_VERSION..=VERSION).contains(&version) { Ok(()) } else { Err(refusal(version)) }
}

/// Returns an error unless this is the `user_version` of the current format.
pub(crate) fn check_current(version: i64) -> JobResult<()> {
    if version == VERSION { Ok(()) } else { Err(refusal(version)) }
}

fn refusal(version: i64) -> JobError {
    JobError::Unusable(match version {
        ..0 => "the file was imported into Postgres; set DTQ_URL to that database, or repeat the import if it was \
                interrupted"
            .into(),
        0..OLDEST_VERSION => format!(
            "the file has format {version}, and dtq can upgrade only {OLDEST_VERSION} and later; finish its tasks with \
             the program that wrote it, and give this one another file with DTQ_URL"
        ),
        OLDEST_VERSION..=VERSION => {
            format!("the file was set back to format {version} while it was open; restart this program")
        }
        _ => format!(
            "a newer version of dtq has upgraded the file to format {version}, and this one knows only {VERSION}; \
             upgrade this program"
        ),
    })
}

/// Returns true if a call would migrate a file that another process has open.
pub fn is_outdated_and_in_use(file: &Path) -> bool {
    let check = || -> JobResult<bool> {
        let conn = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        let is_older = || Ok(stored_version(&conn)?.is_some_and(|found| (OLDEST_VERSION..VERSION).contains(&found)));
        // A newer program may migrate it during the wait for the lock.
        if is_older()? && lock_out_others(&conn).is_err() { is_older() } else { Ok(false) }
    };
    check().unwrap_or(false)
}

/// Begins a transaction. With a write-ahead log, this fails while any other connection is open, even an idle one.
pub(crate) fn lock_out_others(conn: &Connection) -> rusqlite::Result<()> {
    conn.busy_timeout(Duration::from_secs(2))?;
    conn.execute_batch("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE")
}

/// Creates the tables in a new file, or migrates an old one, in one transaction.
pub(crate) fn install(conn: &Connection) -> JobResult<()> {
    let tx = Transaction::new_unchecked(conn, TransactionBehavior::Immediate)?;
    // Another process may have been faster.
    let found = stored_version(conn)?;
    match found {
        Some(VERSION) => return Ok(()),
        Some(version) => migrate(conn, version)?,
        None => {
            tx.execute_batch(include_str!("schema.sql"))?;
            tx.pragma_update(None, "application_id", APPLICATION)?;
        }
    }
    tx.pragma_update(None, "user_version", VERSION)?;
    tx.commit()?;
    if let Some(from) = found {
        tracing::info!(from, to = VERSION, "the store was upgraded");
        failpoint::reach("migrate", "applied");
    }
    Ok(())
}

/// Changes the tables of an earlier format, within the caller's transaction. The caller sets the `user_version`.
pub(crate) fn migrate(conn: &Connection, version: i64) -> JobResult<()> {
    check_supported(version)?;
    for (from, script) in (OLDEST_VERSION..).zip(MIGRATIONS).filter(|(from, _)| *from >= version) {
        conn.execute_batch(script)?;
        if from == 17 {
            payload_hashes::store(conn)?;
        }
        failpoint::reach("migrate", "uncommitted");
    }
    Ok(())
}
