//! Sets up the tables of a store on a database server.

use serde_json::Value;

use super::errors::Result;

/// The schema of a store. Its methods block, so they must not run within an async task.
pub trait ServerSchema {
    /// Looks for the tables. Unlike the calls of the store, this neither creates nor upgrades them.
    fn state(&self) -> Result<SchemaState>;

    /// Returns the SQL of [`Self::migrate`]. It needs no connection.
    fn script(&self, users: &[String]) -> String;

    /// Creates, upgrades or repairs the tables, and grants some users what they need.
    fn migrate(&self, users: &[String]) -> Result<MigrationOutcome>;

    /// Deletes all data, between two runs of a test.
    fn clear(&self) -> Result<()>;

    /// Copies another store in one transaction, and [retires](ImportSource::retire) the source.
    /// This store must have no tasks.
    fn import(&self, source: &dyn ImportSource, on_progress: &mut dyn FnMut(ImportProgress)) -> Result<ImportOutcome>;
}

/// Whether a store needs a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SchemaState {
    /// The store has no tables.
    Missing,
    /// The tables are older than this program.
    Outdated,
    /// The tables have this version or a newer one.
    Present,
}

/// What a migration has done to the tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MigrationOutcome {
    /// The tables did not exist.
    Created,
    /// The tables had an older version.
    Upgraded,
    /// Something was missing, or the counts were wrong.
    Repaired,
    /// Nothing needed to change.
    UpToDate,
}

/// A stopped store that can be imported.
pub trait ImportSource {
    /// Returns the identity and the size of the source.
    fn summary(&self) -> Result<SourceSummary>;

    /// Passes all its data to `sink`.
    fn read(&self, sink: &mut RowSink<'_>) -> Result<()>;

    /// Makes programs reject the source, so that a forgotten program cannot run its tasks a second time, or add new
    /// ones.
    fn retire(&self, target: &str) -> Result<()>;
}

/// Takes the name of a table of the Postgres store, and some of its rows as objects with the same fields. Instants and
/// intervals are in milliseconds, and bytes are hexadecimal.
pub type RowSink<'a> = dyn FnMut(&'static str, Vec<Value>) -> Result<()> + 'a;

/// Describes an [`ImportSource`].
#[derive(Debug)]
pub struct SourceSummary {
    /// Its id, by which a repeated import recognizes its copy.
    pub identity: String,
    /// The target of an earlier import, which has retired it.
    pub imported_into: Option<String>,
    /// The number of rows that it passes on.
    pub rows: u64,
    /// The highest number that it has used for a task or a position.
    pub last_number: i64,
}

/// How far an import has come.
#[derive(Debug, Clone, Copy)]
pub struct ImportProgress {
    /// The number of rows that are copied.
    pub copied: u64,
    /// The number of all rows.
    pub total: u64,
}

/// The result of an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImportOutcome {
    /// The store was copied, with this number of rows for each table.
    Copied(std::collections::BTreeMap<&'static str, u64>),
    /// An earlier call has copied it.
    AlreadyCopied,
}
