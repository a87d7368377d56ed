//! Reads the audit logs of several queues.

use super::overview::read_each;
use super::unavailable::Unavailable;
use crate::client::Client;
use crate::store::StoreError;
use crate::types::{AuditEntry, QueueName};

impl Client {
    /// Returns the latest `limit` entries of each queue's audit log, one queue after another.
    #[cfg(feature = "web")]
    pub(crate) async fn audit_logs(&self, queues: &[QueueName], limit: usize) -> Result<Vec<AuditEntry>, StoreError> {
        let read = |queue: &QueueName| {
            self.store().audit(crate::store::AuditQuery { queue: queue.clone(), before: None, limit })
        };
        let logs = read_each(queues, read).await;
        Ok(logs.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// Returns entries of the audit logs of some queues, newest first.
    pub(crate) async fn latest_actions(
        &self,
        queues: &[QueueName],
        limit: usize,
        unavailable: &mut Unavailable,
    ) -> Result<Vec<AuditEntry>, StoreError> {
        // The outage of one node must not end the reads.
        let read = async |queue: &QueueName| match self.queue(queue).audit(None, limit).await {
            Err(error) if !self.is_node_outage(&error) => Err(error),
            log => Ok(log),
        };
        let mut entries = Vec::new();
        for (queue, log) in queues.iter().zip(read_each(queues, read).await) {
            entries.extend(unavailable.skip(self, queue, log?)?.unwrap_or_default());
        }
        // The sort is stable: entries of one queue with the same time stay in order.
        entries.sort_by_key(|entry| std::cmp::Reverse(entry.at));
        entries.truncate(limit);
        Ok(entries)
    }
}
