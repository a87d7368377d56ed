//! Deletes the records of succeeded tasks before their retention ends, to bound their size.

use std::time::Duration;

use super::{Result, Store};
use crate::types::{By, QueueName};

/// The default size of the records of succeeded tasks in one queue, in bytes.
pub const RETENTION_SIZE: u64 = 512 << 20;

/// The approximate size of a record without its payload and its result, in bytes.
pub const RECORD_OVERHEAD: u64 = 150;

/// A task with a key keeps a payload of up to this many bytes.
pub const SMALL_PAYLOAD: u32 = 256;

/// A request to prune the records of one queue.
#[derive(Debug, Clone)]
pub struct PruneRequest {
    /// The queue.
    pub queue: QueueName,
    /// How many bytes of prunable records may remain.
    pub keep: u64,
    /// Records of tasks that finished less than this long ago stay.
    pub min_age: Duration,
    /// Who acts, and why. A worker has none, and its calls are not in the audit log.
    pub by: Option<By>,
}

/// The result of pruning a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Pruned {
    /// The number of pruned records.
    pub tasks: u64,
    /// The approximate space that this has freed, in bytes.
    pub freed: u64,
    /// The approximate size of the records that could still be pruned, in bytes.
    pub kept: u64,
}

impl PruneRequest {
    /// Repeats the request until it frees nothing more, or has freed the excess that it found at first. A busy queue
    /// therefore cannot keep it running.
    pub(crate) async fn complete(self, store: &dyn Store) -> Result<Pruned> {
        let mut part = store.prune(self.clone()).await?;
        let (mut total, excess) = (part, (part.freed + part.kept).saturating_sub(self.keep));
        while part.freed > 0 && part.kept > self.keep && total.freed < excess {
            part = store.prune(self.clone()).await?;
            total = Pruned { tasks: total.tasks + part.tasks, freed: total.freed + part.freed, kept: part.kept };
        }
        Ok(total)
    }

    /// Returns the target that the audit log shows.
    #[cfg(any(feature = "redis", feature = "sqlite"))]
    pub(super) fn description(&self) -> String {
        format!("succeeded, beyond {} bytes", self.keep)
    }
}
