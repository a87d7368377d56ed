//! Remembers which task has the latest call for a unique key, so that a requeue cannot run outdated arguments.
//!
//! A row of `latest_calls` is *open*, and does not expire, while its key has unfinished tasks.

use dtq_core::types::{NewTask, TaskId};
use rusqlite::params;

use super::order;
use crate::errors::JobResult;
use crate::task_format::{Head, LocalId};
use crate::transaction::QueueTxn;

/// Returns those ordered groups that stand for a unique key. Their name ends with a slash, see `order.rs`.
fn merge_keys(groups: &[(String, String)]) -> impl Iterator<Item = &(String, String)> {
    groups.iter().filter(|(name, _)| name.ends_with('/'))
}

impl QueueTxn<'_> {
    fn id_text(&self, id: LocalId) -> String {
        id.in_queue(&self.queue.name).to_string()
    }

    /// Records that a task has the latest call.
    pub(super) fn set_latest_call(&self, id: LocalId, call: &NewTask) -> JobResult<()> {
        let sql = "INSERT INTO latest_calls (queue, name, grp, task) VALUES (?1, ?2, ?3, ?4)
                   ON CONFLICT (queue, name, grp) DO UPDATE SET task = excluded.task, is_open = 1";
        for (name, key) in order::groups(call) {
            self.conn.execute(sql, params![self.queue.id, name, key, self.id_text(id)])?;
        }
        if call.aliases.is_empty() {
            return Ok(());
        }
        // A call can be merged into a task that lacks one of its names. The row of that name must not stay open.
        let groups = Vec::from_iter(order::groups(call).map(|(name, key)| (name, key.to_owned())));
        self.keep_latest_call(&groups, self.now.as_millis())
    }

    /// Keeps the latest call for the key of a task until `keep_until`, and while the key has unfinished tasks. Called when the task
    /// has left its ordered group.
    pub(super) fn keep_latest_call(&self, groups: &[(String, String)], keep_until: i64) -> JobResult<()> {
        let sql = "UPDATE latest_calls SET expires_at = max(expires_at, ?4), is_open = EXISTS
                       (SELECT 1 FROM group_order WHERE queue = ?1 AND name = ?2 AND grp = ?3 AND position IS NOT NULL)
                   WHERE queue = ?1 AND name = ?2 AND grp = ?3";
        merge_keys(groups)
            .try_for_each(|(name, key)| self.conn.execute(sql, params![self.queue.id, name, key, keep_until]))
    }

    /// Keeps the latest call while a requeued task is unfinished.
    pub(super) fn reopen_latest_call(&self, groups: &[(String, String)]) -> JobResult<()> {
        let sql = "UPDATE latest_calls SET is_open = 1 WHERE queue = ?1 AND name = ?2 AND grp = ?3";
        merge_keys(groups).try_for_each(|(name, key)| self.conn.execute(sql, params![self.queue.id, name, key]))
    }

    /// Returns the task that has a later call than a finished one.
    pub(super) fn later_call(&self, head: &Head) -> JobResult<Option<TaskId>> {
        if !head.flags.merges_calls() {
            return Ok(None);
        }
        let sql = "SELECT task FROM latest_calls WHERE queue = ?1 AND name = ?2 AND grp = ?3 AND task <> ?4";
        for (name, key) in self.groups_of(head.seq)? {
            let params = params![self.queue.id, name, key, self.id_text(head.id())];
            if let Some(text) = self.conn.query_optional(sql, params, |row| row.get::<String>(0))?
                && let Ok(id) = text.parse()
            {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }
}
