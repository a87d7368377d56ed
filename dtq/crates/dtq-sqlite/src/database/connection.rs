//! A connection, with helpers that run cached statements.

use std::cell::Cell;

use rusqlite::Params;

use super::job::within_budget;
use super::row::{FromColumn, Row};
use super::{locks, setup};
use crate::errors::{JobError, JobResult};
use crate::schema;

/// The file shrinks only if its free pages exceed both this number (4 MB) and a quarter of its size.
const SPARE_PAGES: i64 = 1024;
/// The number of pages by which the file shrinks at a time.
const SHRINK_PAGES: i64 = 256;

/// An open connection.
pub(crate) struct Connection {
    pub(crate) raw: rusqlite::Connection,
    /// Identifies the open file; `None` for an in-memory database.
    file: Option<FileId>,
    /// How many rows the connection had changed when the transaction began.
    changes_before: Cell<u64>,
    /// True if the file has shrunk since the last checkpoint.
    has_shrunk: Cell<bool>,
}

impl Connection {
    pub(super) fn new(raw: rusqlite::Connection) -> Self {
        Self { file: file_id(&raw), raw, changes_before: Cell::default(), has_shrunk: Cell::default() }
    }

    /// Runs a statement.
    pub(crate) fn execute(&self, sql: &str, params: impl Params) -> JobResult<()> {
        self.count_changes(sql, params).map(drop)
    }

    /// Runs a statement, and returns the number of rows that it has changed.
    pub(crate) fn count_changes(&self, sql: &str, params: impl Params) -> JobResult<usize> {
        Ok(self.raw.prepare_cached(sql)?.execute(params)?)
    }

    /// Runs a query. `visit` is not generic, so that the loop is not compiled again for each query.
    #[inline(never)]
    fn for_each_row(
        &self,
        sql: &str,
        params: impl Params,
        visit: &mut dyn FnMut(&Row<'_>) -> JobResult<()>,
    ) -> JobResult<()> {
        let mut statement = self.raw.prepare_cached(sql)?;
        let mut rows = statement.query(params)?;
        while let Some(row) = rows.next()? {
            visit(&Row(row))?;
        }
        Ok(())
    }

    /// Returns all rows of a query.
    pub(crate) fn query_all<T>(
        &self,
        sql: &str,
        params: impl Params,
        read: impl Fn(&Row<'_>) -> JobResult<T>,
    ) -> JobResult<Vec<T>> {
        let mut all = Vec::new();
        self.for_each_row(sql, params, &mut |row| read(row).map(|value| all.push(value)))?;
        Ok(all)
    }

    /// Runs a query for row numbers and their sizes. Returns the first numbers, as many as fit in one batch.
    pub(crate) fn query_batch(&self, sql: &str, params: impl Params) -> JobResult<Vec<i64>> {
        let rows = self.query_all(sql, params, |row| Ok((row.get(0)?, row.get(1)?)))?;
        Ok(within_budget(rows, |&(_, size)| size).into_iter().map(|(seq, _)| seq).collect())
    }

    /// Returns the row of a query that has at most one.
    pub(crate) fn query_optional<T>(
        &self,
        sql: &str,
        params: impl Params,
        read: impl Fn(&Row<'_>) -> JobResult<T>,
    ) -> JobResult<Option<T>> {
        let mut found = None;
        // A statement with `RETURNING` can still fail after its row, so this runs it to the end.
        self.for_each_row(sql, params, &mut |row| read(row).map(|value| found = Some(value)))?;
        Ok(found)
    }

    /// Returns the row of a query that has exactly one.
    pub(crate) fn query_one<T>(
        &self,
        sql: &str,
        params: impl Params,
        read: impl Fn(&Row<'_>) -> JobResult<T>,
    ) -> JobResult<T> {
        self.query_optional(sql, params, read)?.ok_or_else(|| JobError::Data("a row is missing".into()))
    }

    /// Returns true if a query has any row.
    pub(crate) fn exists(&self, sql: &str, params: impl Params) -> JobResult<bool> {
        Ok(self.raw.prepare_cached(sql)?.exists(params)?)
    }

    /// Reads a pragma.
    pub(super) fn pragma<T: FromColumn>(&self, name: &str) -> JobResult<T> {
        self.query_one(&format!("PRAGMA {name}"), (), |row| row.get(0))
    }

    /// Begins a write transaction.
    pub(super) fn begin(&self) -> JobResult<()> {
        self.changes_before.set(self.raw.total_changes());
        // IMMEDIATE, because a deferred transaction that reads and then writes fails if another process writes.
        self.execute("BEGIN IMMEDIATE", ())
    }

    /// Returns an error if a newer program has migrated the file. Each transaction begins with this.
    pub(super) fn check_format(&self) -> JobResult<()> {
        schema::check_current(self.query_one("PRAGMA user_version", (), |row| row.get(0))?)
    }

    /// Returns true if the transaction has changed a row.
    pub(crate) fn has_changes(&self) -> bool {
        self.raw.total_changes() != self.changes_before.get()
    }

    /// Returns true if the open file is no longer at its path.
    pub(super) fn has_moved(&self) -> bool {
        self.file.is_some() && file_id(&self.raw) != self.file
    }

    /// Copies the log into the file if the latest transaction has left it full, or if a sweep has removed pages. The
    /// file gets smaller only then. This waits for no reader, so it may have to be repeated after the next transaction.
    ///
    /// SQLite before 3.51.3 can lose commits if one connection restarts the log during another's checkpoint (the
    /// "WAL-reset bug"), and the program's other dependencies may select such a version. So automatic checkpoints are
    /// off, and a second connection holds the write lock during this one.
    pub(super) fn checkpoint(&self) -> JobResult<()> {
        let Some(path) = self.raw.path().filter(|path| !path.is_empty()) else { return Ok(()) };
        let is_full = || std::fs::metadata(format!("{path}-wal")).is_ok_and(|log| log.len() > setup::LOG_LIMIT.into());
        if self.has_shrunk.get() || self.has_changes() && is_full() {
            #[allow(unused_mut, reason = "only newer versions of rusqlite need it")]
            let mut lock = rusqlite::Connection::open_with_flags(path, setup::flags())?;
            lock.busy_handler(Some(locks::handler))?;
            lock.execute_batch("BEGIN IMMEDIATE")?;
            // The columns say whether it was blocked, how many pages the log has, and how many of them are copied.
            let is_complete = |row: &Row<'_>| Ok(row.get::<i64>(0)? == 0 && row.get::<i64>(1)? == row.get::<i64>(2)?);
            if self.query_one("PRAGMA wal_checkpoint(PASSIVE)", (), is_complete)? {
                self.has_shrunk.set(false);
            }
        }
        Ok(())
    }

    /// Returns some unused space to the file system. Returns true if there may be more.
    pub(crate) fn shrink(&self) -> JobResult<bool> {
        let free: i64 = self.pragma("freelist_count")?;
        if free <= SPARE_PAGES || free <= self.pragma::<i64>("page_count")? / 4 {
            return Ok(false);
        }
        // The pragma returns a row for each page.
        let pages = self.query_all(&format!("PRAGMA incremental_vacuum({SHRINK_PAGES})"), (), |_| Ok(()))?;
        self.has_shrunk.set(self.has_shrunk.get() || !pages.is_empty());
        Ok(!pages.is_empty())
    }
}

/// The device and the number of a file.
type FileId = (u64, u64);

/// Returns the file that is now at the path of the connection.
#[cfg(unix)]
fn file_id(conn: &rusqlite::Connection) -> Option<FileId> {
    use std::os::unix::fs::MetadataExt;
    let file = std::fs::metadata(conn.path().filter(|path| !path.is_empty())?).ok()?;
    Some((file.dev(), file.ino()))
}

/// On other platforms an open file cannot be moved.
#[cfg(not(unix))]
fn file_id(_: &rusqlite::Connection) -> Option<FileId> {
    None
}
