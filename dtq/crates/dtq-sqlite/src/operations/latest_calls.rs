//! Remembers the latest call for a unique key, so that neither a requeue nor a row of an outbox can run outdated arguments.

use std::collections::BTreeSet;

use dtq_core::internal::canonical;
use dtq_core::types::{CallOrigin, CallStamp, NewTask, TaskId, Timestamp, stored_secrets};
use rusqlite::params;

use super::order;
use crate::database::columns::insert_row;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::{Head, LocalId};
use crate::transaction::QueueTxn;

/// A row of `latest_calls`. It is *open*, and does not expire, while its key has unfinished tasks.
pub(super) struct LatestCall {
    pub(super) task: TaskId,
    called_at: Timestamp,
    row_seq: Option<i64>,
    stamp: Option<CallStamp>,
    arguments: Option<i64>,
}

impl LatestCall {
    fn read(row: &Row<'_>) -> JobResult<Option<Self>> {
        let Ok(task) = row.get::<String>("task")?.parse() else { return Ok(None) };
        let stamp = match (row.get("sender")?, row.get("number")?) {
            (Some(sender), Some(number)) => Some(CallStamp { sender, number }),
            _ => None,
        };
        Ok(Some(Self {
            task,
            called_at: Timestamp::from_millis(row.get("called_at")?),
            row_seq: row.get("row_seq")?,
            stamp,
            arguments: row.get("arguments")?,
        }))
    }

    /// Returns true if this call was made after the call in an outbox row.
    fn is_newer(&self, origin: &CallOrigin, now: Timestamp) -> bool {
        let Some(row) = origin.row else { return false };
        if let Some(own) = self.stamp
            && let Some(other) = origin.stamp
            && own.sender == other.sender
        {
            return own.number > other.number;
        }
        // A time in the future proves nothing, because the clock was set back.
        row.inserted_at < self.called_at && self.called_at <= now && self.row_seq.is_none_or(|seq| seq > row.seq)
    }

    pub(super) fn has_arguments_of(&self, call: &NewTask) -> bool {
        self.arguments.is_some() && self.arguments == hash_of(call)
    }
}

/// Returns those ordered groups that stand for a unique key. Their name ends with a slash, see `order.rs`.
fn merge_keys(groups: &[(String, String)]) -> impl Iterator<Item = &(String, String)> {
    groups.iter().filter(|(name, _)| name.ends_with('/'))
}

fn hash_of(call: &NewTask) -> Option<i64> {
    if stored_secrets::any(&call.payload) {
        return None;
    }
    Some(canonical::payload_hash(&call.payload).cast_signed())
}

impl QueueTxn<'_> {
    fn id_text(&self, id: LocalId) -> String {
        id.in_queue(&self.queue.name).to_string()
    }

    /// Records that a task has the latest call.
    pub(super) fn set_latest_call(&self, id: LocalId, call: &NewTask) -> JobResult<()> {
        let CallOrigin { stamp, row, uses_outbox: _ } = call.origin();
        let latest = LatestCall {
            task: id.in_queue(&self.queue.name),
            called_at: row.map_or(self.now, |row| row.inserted_at.min(self.now)),
            row_seq: row.map(|row| row.seq),
            stamp,
            arguments: hash_of(call),
        };
        self.write_latest_call(call, &latest)
    }

    /// Stores the latest call under the key of `call`.
    pub(super) fn write_latest_call(&self, call: &NewTask, latest: &LatestCall) -> JobResult<()> {
        let retention = if self.uses_outbox(call)? { CallOrigin::RETENTION_WITH_OUTBOX } else { CallOrigin::RETENTION };
        let (sender, number) = latest.stamp.map(|stamp| (stamp.sender, stamp.number)).unzip();
        for (name, key) in order::groups(call) {
            insert_row!(self.conn, "INSERT INTO latest_calls", {
                queue: self.queue.id,
                name: name,
                grp: key,
                task: latest.task.to_string(),
                expires_at: self.now.plus(retention).as_millis(),
                called_at: latest.called_at.as_millis(),
                row_seq: latest.row_seq,
                sender: sender,
                number: number,
                arguments: latest.arguments,
            }, "ON CONFLICT (queue, name, grp) DO UPDATE SET task = excluded.task, called_at = excluded.called_at,
                    row_seq = excluded.row_seq, sender = excluded.sender, number = excluded.number,
                    arguments = excluded.arguments, is_open = 1,
                    expires_at = max(latest_calls.expires_at, excluded.expires_at)")?;
        }
        if call.aliases.is_empty() {
            return Ok(());
        }
        // A call can be merged into a task that lacks one of its names. The row of that name must not stay open.
        let groups = Vec::from_iter(order::groups(call).map(|(name, key)| (name, key.to_owned())));
        self.keep_latest_call(&groups, self.now.as_millis())
    }

    /// Returns true if the task function of a call is also called through an outbox.
    pub(super) fn uses_outbox(&self, call: &NewTask) -> JobResult<bool> {
        if call.origin().uses_outbox || call.origin().row.is_some() {
            return Ok(true);
        }
        let sql = "SELECT 1 FROM outbox_names WHERE queue = ?1 AND name = ?2 AND expires_at > ?3";
        for (name, _) in order::groups(call) {
            if self.conn.exists(sql, params![self.queue.id, name, self.now.as_millis()])? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Records that these calls have come through an outbox.
    pub(super) fn add_outbox_names(&self, calls: &[&NewTask]) -> JobResult<()> {
        let sql = "INSERT INTO outbox_names (queue, name, expires_at) VALUES (?1, ?2, ?3)
                   ON CONFLICT (queue, name) DO UPDATE SET expires_at = excluded.expires_at";
        let expires_at = self.now.plus(CallOrigin::OUTBOX_NAME_RETENTION).as_millis();
        let groups = calls.iter().filter(|call| call.merge_key().is_some()).flat_map(|call| order::groups(call));
        let names: BTreeSet<_> = groups.map(|(name, _)| name).collect();
        names.iter().try_for_each(|name| self.conn.execute(sql, params![self.queue.id, name, expires_at]))
    }

    /// Returns the latest call for the key of a row, if the row is outdated.
    pub(super) fn newer_call(&self, call: &NewTask) -> JobResult<Option<LatestCall>> {
        if call.merge_key().is_none() || call.origin().row.is_none() {
            return Ok(None);
        }
        let sql = "SELECT task, called_at, row_seq, sender, number, arguments FROM latest_calls
                   WHERE queue = ?1 AND name = ?2 AND grp = ?3 AND (is_open = 1 OR expires_at > ?4)";
        let mut found = Vec::new();
        for (name, key) in order::groups(call) {
            let params = params![self.queue.id, name, key, self.now.as_millis()];
            found.extend(self.conn.query_optional(sql, params, LatestCall::read)?.flatten());
        }
        let newer = found.into_iter().filter(|latest| latest.is_newer(&call.origin(), self.now));
        Ok(newer.max_by_key(|latest| latest.called_at))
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
