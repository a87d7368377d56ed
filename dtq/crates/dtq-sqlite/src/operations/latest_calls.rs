//! Remembers which task has the latest call for a unique key, so that a requeue cannot run outdated arguments.
//!
//! A row of `latest_calls` is *open*, and does not expire, while its key has unfinished tasks.

use dtq_core::types::{NewTask, TaskId};
use rusqlite::params;

use crate::errors::JobResult;
use crate::task_format::{Head, LocalId, OrderedGroup};
use crate::transaction::QueueTxn;

impl QueueTxn<'_> {
    fn id_text(&self, id: LocalId) -> String {
        id.in_queue(&self.queue.name).to_string()
    }

    /// Records that a task has the latest call.
    pub(super) fn set_latest_call(&self, id: LocalId, call: &NewTask) -> JobResult<()> {
        let sql = "INSERT INTO latest_calls (queue, name, grp, task) VALUES (?1, ?2, ?3, ?4)
                   ON CONFLICT (queue, name, grp) DO UPDATE SET task = excluded.task, is_open = 1";
        let OrderedGroup { name, group, .. } = OrderedGroup::of(call);
        self.conn.execute(sql, params![self.queue.id, name, group, self.id_text(id)])
    }

    /// Keeps the latest call for the key of a task until `keep_until`, and while the key has unfinished tasks. Called
    /// when the task has left its ordered group.
    pub(super) fn keep_latest_call(&self, seq: i64, keep_until: i64) -> JobResult<()> {
        let Some(OrderedGroup { name, group, .. }) = self.merging_group_of(seq)? else { return Ok(()) };
        let sql = "UPDATE latest_calls SET expires_at = max(expires_at, ?4), is_open = EXISTS (
                       SELECT 1 FROM group_order
                       WHERE queue = ?1 AND is_key = 1 AND name = ?2 AND grp = ?3 AND position IS NOT NULL)
                   WHERE queue = ?1 AND name = ?2 AND grp = ?3";
        self.conn.execute(sql, params![self.queue.id, name, group, keep_until])
    }

    /// Keeps the latest call while a requeued task is unfinished.
    pub(super) fn reopen_latest_call(&self, seq: i64) -> JobResult<()> {
        let Some(OrderedGroup { name, group, .. }) = self.merging_group_of(seq)? else { return Ok(()) };
        let sql = "UPDATE latest_calls SET is_open = 1 WHERE queue = ?1 AND name = ?2 AND grp = ?3";
        self.conn.execute(sql, params![self.queue.id, name, group])
    }

    /// Returns the task that has a later call than a finished one.
    pub(super) fn later_call(&self, head: &Head) -> JobResult<Option<TaskId>> {
        let Some(OrderedGroup { name, group, .. }) = self.merging_group_of(head.seq)? else { return Ok(None) };
        let sql = "SELECT task FROM latest_calls WHERE queue = ?1 AND name = ?2 AND grp = ?3 AND task <> ?4";
        let params = params![self.queue.id, name, group, self.id_text(head.id())];
        let id = self.conn.query_optional(sql, params, |row| row.get::<String>(0))?;
        Ok(id.and_then(|id| id.parse().ok()))
    }

    /// Returns the ordered group of a task if it stands for a unique key.
    fn merging_group_of(&self, seq: i64) -> JobResult<Option<OrderedGroup>> {
        Ok(self.group_of(seq)?.filter(|group| group.is_key))
    }
}
