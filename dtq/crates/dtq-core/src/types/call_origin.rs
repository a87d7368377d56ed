//! Orders the calls with one unique key that reach the store by different routes.
//!
//! A call that goes through an outbox can arrive after a later, direct call. The store compares their origins, so that
//! the older arguments do not replace the newer ones.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Timestamp;

/// Where a call comes from, if its unique key merges calls. See [`OutboxStore::relay`](crate::store::OutboxStore::relay).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CallOrigin {
    /// Its place among the calls of its process. Rows that are written in SQL and calls of workflows have none.
    pub stamp: Option<CallStamp>,
    /// Its row, if it comes from an outbox.
    pub row: Option<RowPosition>,
    /// True if its process has called the same task function in a transaction.
    pub uses_outbox: bool,
}

impl CallOrigin {
    /// How long the store remembers the latest call for a key, at least.
    pub const RETENTION: Duration = Duration::from_secs(600);

    /// Replaces [`Self::RETENTION`] for a task function that is also called through an outbox.
    pub const RETENTION_WITH_OUTBOX: Duration = Duration::from_secs(24 * 3600);

    /// How long a task function counts as called through an outbox after its latest row.
    pub const OUTBOX_NAME_RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);
}

/// Orders the calls of one process without a clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CallStamp {
    /// The random id of the process.
    pub sender: i64,
    /// A later call of the process has a higher number.
    pub number: i64,
}

/// When a row was inserted into its outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowPosition {
    /// Its sequence number. A database may use that again after the row is deleted.
    pub seq: i64,
    /// The time of the insert, by the store's clock.
    pub inserted_at: Timestamp,
}
