//! Ordered groups. Only the first unfinished task of such a group is ready, running or delayed. The others are `waiting`, so no
//! retry, release or reclaim can change the order.
//!
//! A task is in the group of its name and of each of its aliases, so that the order holds while it is renamed. It starts when it is
//! the first in all of them.
//!
//! The tasks with a unique key that merges calls form such a group, too.

use std::collections::BTreeMap;

use dtq_core::store::BATCH;
use dtq_core::types::{HeldGroup, NewTask, NonExhaustive, QueueName, QueuedGroup, Status, TaskId, Timestamp};
use rusqlite::{Connection, OptionalExtension, Row, params};

use super::claim::promote_task;
use crate::engine::reader::View;
use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::task_format::{Head, LocalId, OPEN, sql_limit, text_at};

/// The rows of the tasks that are in the same group as the row `own`.
const SAME_GROUP: &str =
    "group_order WHERE queue = own.queue AND name = own.name AND grp = own.grp AND position IS NOT NULL";

/// Returns the columns `name` and `grp` of each row of a new task.
pub(super) fn groups(task: &NewTask) -> impl Iterator<Item = (String, Option<&str>)> {
    std::iter::once(&task.task).chain(&task.aliases).map(|name| match task.merge_key() {
        Some(key) => (format!("{name}/"), Some(key)),
        None => (name.clone(), task.group.as_deref()),
    })
}

impl QueueTxn<'_> {
    /// Returns the last task of the group that a new task would join.
    pub(super) fn last_in_order(&self, task: &NewTask) -> JobResult<Option<Head>> {
        let sql = "SELECT position, task FROM group_order WHERE queue = ?1 AND name = ?2 AND grp = ?3 AND position IS NOT NULL
                   ORDER BY position DESC LIMIT 1";
        let mut last: Option<(i64, i64)> = None;
        for (name, group) in groups(task) {
            last = last.max(
                self.prepare(sql)?.query_row(params![self.queue.id, name, group], |row| row.try_into()).optional()?,
            );
        }
        last.map_or(Ok(None), |(_, seq)| self.by_row(seq))
    }

    /// Returns the last task of the group to which a task belongs or has belonged.
    pub(super) fn last_in_order_of(&self, head: &Head) -> JobResult<Option<Head>> {
        let sql = "SELECT other.task FROM group_order own JOIN group_order other USING (queue, name, grp)
                   WHERE own.task = ?1 AND other.position IS NOT NULL ORDER BY other.position DESC LIMIT 1";
        let last = self.prepare(sql)?.query_row([head.seq], |row| row.get(0)).optional()?;
        last.map_or(Ok(None), |seq| self.by_row(seq))
    }

    /// Adds a new task to the end of its group.
    pub(super) fn join_order(&mut self, seq: i64, task: &NewTask) -> JobResult<()> {
        let position = self.queue.next_sequence();
        let sql = "INSERT OR IGNORE INTO group_order (task, name, grp, queue, position) VALUES (?1, ?2, ?3, ?4, ?5)";
        for (name, group) in groups(task) {
            self.prepare(sql)?.execute(params![seq, name, group, self.queue.id, position])?;
        }
        Ok(())
    }

    /// Returns a requeued task to its group: to the front if it held the group, else to the end.
    pub(super) fn rejoin_order(&mut self, seq: i64) -> JobResult<()> {
        let position = self.queue.next_sequence();
        let sql = "UPDATE group_order SET position = coalesce(position, ?2), held_until = NULL WHERE task = ?1";
        self.prepare(sql)?.execute([seq, position])?;
        match self.by_row(seq)? {
            Some(head) if !self.is_first(seq)? => self.delay(&head, Status::Waiting, Timestamp::NEVER, None, OPEN),
            _ => Ok(()),
        }
    }

    /// Called when an ordered task finishes. `delete_at` is the end of its retention.
    pub(super) fn finish_in_order(&mut self, head: &Head, status: Status, delete_at: Option<i64>) -> JobResult<()> {
        if status != Status::DeadLettered || !head.flags.holds_group() {
            return self.leave_order(head.seq);
        }
        self.prepare("UPDATE group_order SET held_until = ?2 WHERE task = ?1")?
            .execute(params![head.seq, delete_at])?;
        Ok(())
    }

    /// Takes a task out of its group, and makes the next one ready.
    pub(super) fn leave_order(&mut self, seq: i64) -> JobResult<()> {
        self.prepare("UPDATE group_order SET position = NULL, held_until = NULL WHERE task = ?1")?.execute([seq])?;
        let sql = format!(
            "SELECT DISTINCT (SELECT task FROM {SAME_GROUP} ORDER BY position LIMIT 1) FROM group_order own WHERE task = ?1"
        );
        let firsts: Vec<Option<i64>> =
            self.prepare(&sql)?.query_map([seq], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
        firsts.into_iter().flatten().try_for_each(|first| self.start_if_first(first))
    }

    /// Makes a waiting task ready if no other precedes it. A task whose time to live has ended is left to the next promotion, so that
    /// one transition does not expire a whole group.
    pub(super) fn start_if_first(&mut self, seq: i64) -> JobResult<()> {
        let Some(head) = self.by_row(seq)? else { return Ok(()) };
        if head.waits_for_group() && !head.expired(self.now) && self.is_first(seq)? {
            promote_task(self, &head)?;
        }
        Ok(())
    }

    pub(super) fn is_first(&self, seq: i64) -> JobResult<bool> {
        let sql = format!(
            "SELECT 1 FROM group_order own WHERE task = ?1 AND EXISTS (SELECT 1 FROM {SAME_GROUP} AND position < own.position)"
        );
        Ok(!self.prepare(&sql)?.exists([seq])?)
    }

    /// Releases up to [`BATCH`] groups whose dead letters have reached the end of their retention.
    pub(super) fn release_expired_holds(&mut self) -> JobResult<()> {
        if self.queue.waiting() == 0 {
            return Ok(());
        }
        let sql = "SELECT task FROM group_order WHERE queue = ?1 AND held_until <= ?2 LIMIT ?3";
        let params = [self.queue.id, self.now.as_millis(), sql_limit(BATCH)];
        let expired: Vec<i64> =
            self.prepare(sql)?.query_map(params, |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
        expired.into_iter().try_for_each(|seq| self.leave_order(seq))
    }
}

/// Returns the unique key of a task, if it merges calls.
pub(super) fn merge_key(conn: &Connection, head: &Head) -> JobResult<Option<String>> {
    if !head.flags.merges_calls() {
        return Ok(None);
    }
    let mut select = conn.prepare_cached("SELECT grp FROM group_order WHERE task = ?1")?;
    Ok(select.query_row([head.seq], |row| text_at(row, 0)).optional()?)
}

/// Returns the unfinished tasks with a unique key that merges calls: by task name, and newest first.
pub(super) fn with_merge_key(
    view: &View<'_>,
    queue: &QueueName,
    key: &str,
) -> JobResult<BTreeMap<String, Vec<TaskId>>> {
    let in_queue = "own.queue = (SELECT id FROM queues WHERE name = ?1) AND position IS NOT NULL";
    let mut next_name =
        view.conn.prepare_cached(&format!("SELECT min(name) FROM group_order own WHERE {in_queue} AND name > ?2"))?;
    let mut members = view.conn.prepare_cached(&format!(
        "SELECT seq, priority, enqueued_at FROM group_order own JOIN tasks ON seq = task
         WHERE {in_queue} AND own.name = ?2 AND own.grp = ?3 ORDER BY position DESC"
    ))?;

    let mut found = BTreeMap::<_, Vec<_>>::new();
    let mut name = String::new();
    while let Some(next) = next_name.query_row([queue.as_str(), &name], |row| row.get(0))? {
        name = next;
        let Some(task) = name.strip_suffix('/') else { continue };
        for id in members.query_map([queue.as_str(), &name, key], |row| LocalId::read(row, 0))? {
            found.entry(task.to_owned()).or_default().push(id?.in_queue(queue));
        }
    }
    Ok(found)
}

/// Returns when the first hold of a queue ends by itself.
pub(super) fn first_hold_end(conn: &Connection, queue: i64) -> JobResult<Option<i64>> {
    let sql =
        "SELECT held_until FROM group_order WHERE queue = ?1 AND held_until IS NOT NULL ORDER BY held_until LIMIT 1";
    Ok(conn.prepare_cached(sql)?.query_row([queue], |row| row.get(0)).optional()?)
}

/// Returns the number of held groups, and those that have been held longest.
pub(super) fn held_groups(conn: &Connection, queue: i64, name: &QueueName) -> JobResult<(u64, Vec<HeldGroup>)> {
    let holders = "FROM group_order own JOIN tasks ON tasks.seq = own.task AND tasks.name = own.name
                   WHERE own.queue = ?1 AND held_until IS NOT NULL";
    let mut count = conn.prepare_cached(&format!("SELECT count(*) {holders}"))?;
    let count = count.query_row([queue], |row| row.get(0).map(i64::unsigned_abs))?;

    let sql = format!(
        "SELECT seq, priority, enqueued_at, own.name, own.grp, finished_at, (SELECT count(*) - 1 FROM {SAME_GROUP})
         {holders} ORDER BY held_until LIMIT ?2"
    );
    let read = |row: &Row<'_>| {
        Ok(HeldGroup {
            dead_letter: LocalId::read(row, 0)?.in_queue(name),
            task: row.get(3)?,
            group: row.get(4)?,
            since: Timestamp::from_millis(row.get(5)?),
            waiting: row.get(6).map(i64::unsigned_abs)?,
            _non_exhaustive: NonExhaustive,
        })
    };
    let mut oldest = conn.prepare_cached(&sql)?;
    let oldest = oldest.query_map(params![queue, QueuedGroup::LISTED], read)?;
    Ok((count, oldest.collect::<rusqlite::Result<_>>()?))
}
