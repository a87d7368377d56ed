//! Ordered groups. Only the first unfinished task of such a group is ready, running or delayed. The others are
//! `waiting`, so no retry, release or reclaim can change the order.
//!
//! A requeued task returns to its *place*. If a later task has already begun, that one is *pinned* at the front until
//! it ends.
//!
//! A run of a schedule can *step aside*: it leaves its group while it snoozes or waits for a retry, and then returns in
//! the same way.
//!
//! The tasks with a unique key that merges calls form such a group, too.
//!
//! With `OnDeadLetter::Hold`, a dead letter keeps its position and *holds* the group until it is requeued, discarded or
//! purged.

use std::collections::BTreeMap;

use dtq_core::build;
use dtq_core::types::{HeldGroup, NewTask, QueueName, QueuedGroup, Status, TaskId, Timestamp};
use rusqlite::params;

use super::claim::promote_task;
use crate::database::connection::Connection;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::{Head, LocalId, OrderedGroup, head, sql_int};
use crate::transaction::{QueueTxn, View};

/// The rows of the tasks that are in the same group as the row `own`.
const SAME_GROUP: &str = "group_order WHERE queue = own.queue AND is_key = own.is_key AND name = own.name
                          AND grp = own.grp AND position IS NOT NULL";

/// Added to the places of a backfill's tasks.
const BACKFILL: i64 = 1 << 61;

/// The clauses that select the first or the last task of a group.
macro_rules! in_order {
    ($direction:literal) => {
        concat!(
            " FROM tasks WHERE seq = (SELECT task FROM group_order
              WHERE queue = ?1 AND is_key = ?2 AND name = ?3 AND grp = ?4 AND position IS NOT NULL ORDER BY position ",
            $direction,
            " LIMIT 1)"
        )
    };
}

impl QueueTxn<'_> {
    pub(super) fn last_in_order(&self, group: &OrderedGroup) -> JobResult<Option<Head>> {
        self.at_end_of(group, concat!("SELECT ", head!(), in_order!("DESC")))
    }

    pub(super) fn first_in_order(&self, group: &OrderedGroup) -> JobResult<Option<Head>> {
        self.at_end_of(group, concat!("SELECT ", head!(), in_order!("ASC")))
    }

    fn at_end_of(&self, OrderedGroup { name, group, is_key }: &OrderedGroup, sql: &str) -> JobResult<Option<Head>> {
        self.conn.query_optional(sql, params![self.queue.id, is_key, name, group], Head::read)
    }

    /// Returns true if the group that a new task would join has a task.
    pub(super) fn has_predecessor(&self, task: &NewTask) -> JobResult<bool> {
        let OrderedGroup { name, group, is_key } = OrderedGroup::of(task);
        self.conn.exists(concat!("SELECT 1", in_order!("DESC")), params![self.queue.id, is_key, name, group])
    }

    /// Returns the last task of the group to which a task belongs or has belonged.
    pub(super) fn last_in_order_of(&self, head: &Head) -> JobResult<Option<Head>> {
        let Some(group) = self.group_of(head.seq)? else { return Ok(None) };
        self.last_in_order(&group)
    }

    /// Adds a new task to the end of its group.
    pub(super) fn join_order(&mut self, seq: i64, task: &NewTask) -> JobResult<()> {
        let position = self.queue.next_sequence();
        let sql = "INSERT INTO group_order (task, name, grp, is_key, queue, position, place)
                   VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?6) ON CONFLICT DO NOTHING";
        let OrderedGroup { name, group, is_key } = OrderedGroup::of(task);
        self.conn.execute(sql, params![seq, name, group, is_key, self.queue.id, position])
    }

    /// Moves a new task of a backfill behind all others. Lets any other run of a schedule pass those tasks, except the
    /// one that is first.
    pub(super) fn place_run(&self, seq: i64, task: &NewTask, is_backfill: bool) -> JobResult<()> {
        if is_backfill {
            let sql = "UPDATE group_order SET position = position + ?2, place = place + ?2 WHERE task = ?1";
            return self.conn.execute(sql, [seq, BACKFILL]);
        }
        let OrderedGroup { name, group, .. } = OrderedGroup::of(task);
        let sql = "UPDATE group_order SET position = 0 WHERE position >= ?5 AND task = (
                       SELECT task FROM group_order WHERE queue = ?1 AND is_key = 0 AND name = ?2 AND grp = ?3
                       AND position IS NOT NULL AND task <> ?4 ORDER BY position LIMIT 1)";
        self.conn.execute(sql, params![self.queue.id, name, group, seq, BACKFILL])
    }

    /// Returns a requeued task to its place in its group. Returns true if it must wait for another one.
    pub(super) fn rejoin_order(&mut self, seq: i64) -> JobResult<bool> {
        let Some(group) = self.group_of(seq)? else { return Ok(false) };
        let first = self.first_in_order(&group)?.filter(|first| !first.status.is_terminal());
        let sql = "UPDATE group_order SET position = coalesce(position, place, ?2), held_until = NULL WHERE task = ?1";
        self.conn.execute(sql, [seq, self.queue.next_sequence()])?;
        self.reopen_latest_call(seq)?;
        if let Some(first) = first {
            let has_begun = first.status != Status::Queued || first.attempt > 1 || first.flags.is_started_workflow();
            if has_begun || group.is_key {
                self.conn.execute("UPDATE group_order SET position = 0 WHERE task = ?1", [first.seq])?;
            } else if !self.is_first(first.seq)? {
                self.delay(&first, Status::Waiting, Timestamp::NEVER, None, first.settled)?;
            }
        }
        Ok(!self.is_first(seq)?)
    }

    /// Gives a new task the position of a dead letter, if they are in the same group.
    pub(super) fn inherit_position(&self, heir: i64, old: i64) -> JobResult<()> {
        if self.group_of(heir)? != self.group_of(old)? {
            return Ok(());
        }
        let sql = "UPDATE group_order SET (position, place) = (SELECT position, place FROM group_order WHERE task = ?2)
                   WHERE task = ?1";
        self.conn.execute(sql, [heir, old])
    }

    /// Called when an ordered task finishes. `delete_at` is the end of its retention.
    pub(super) fn finish_in_order(&mut self, head: &Head, status: Status, delete_at: Option<i64>) -> JobResult<()> {
        if status == Status::DeadLettered && head.flags.holds_group() {
            let sql = "UPDATE group_order SET position = coalesce(place, position),
                           held_until = (SELECT dead_place FROM tasks WHERE seq = task) WHERE task = ?1";
            self.conn.execute(sql, [head.seq])?;
            // If it was pinned, an earlier task is first now.
            return self.check_front(head.seq);
        }
        self.leave_order(head.seq)?;
        self.keep_latest_call(head.seq, delete_at.unwrap_or(0))
    }

    /// Returns the group to which a task belongs or has belonged.
    pub(super) fn group_of(&self, seq: i64) -> JobResult<Option<OrderedGroup>> {
        let sql = "SELECT name, grp, is_key FROM group_order WHERE task = ?1";
        let read = |row: &Row<'_>| Ok(OrderedGroup { name: row.get(0)?, group: row.get(1)?, is_key: row.get(2)? });
        self.conn.query_optional(sql, [seq], read)
    }

    /// Takes a task out of its group. [`Self::start_followers`] makes the next one ready.
    pub(super) fn leave_order(&mut self, seq: i64) -> JobResult<()> {
        let sql = "UPDATE group_order SET position = NULL, held_until = NULL WHERE task = ?1";
        self.conn.execute(sql, [seq])?;
        self.check_front(seq)
    }

    fn check_front(&mut self, seq: i64) -> JobResult<()> {
        if let Some(group) = self.group_of(seq)? {
            self.follow_ups.left_groups.push((self.queue.name.clone(), group));
        }
        Ok(())
    }

    /// Makes the first task ready in each group of this queue that another task has left.
    pub(super) fn start_followers(&mut self) -> JobResult<()> {
        let groups: Vec<_> =
            self.follow_ups.left_groups.extract_if(.., |(queue, _)| *queue == self.queue.name).collect();
        let mut firsts = Vec::new();
        for (_, group) in &groups {
            firsts.extend(self.first_in_order(group)?);
        }
        firsts.iter().try_for_each(|head| self.start_if_first(head.seq))
    }

    /// Makes a waiting task ready if no other precedes it. A task whose time to live has ended is left to the next
    /// promotion, so that one transition does not expire a whole group.
    pub(super) fn start_if_first(&mut self, seq: i64) -> JobResult<()> {
        let Some(head) = self.by_row(seq)? else { return Ok(()) };
        if head.waits_for_group() && !head.expired(self.now) && self.is_first(seq)? {
            promote_task(self, &head)?;
        }
        Ok(())
    }

    pub(super) fn is_first(&self, seq: i64) -> JobResult<bool> {
        let sql = format!(
            "SELECT 1 FROM group_order own
             WHERE task = ?1 AND EXISTS (SELECT 1 FROM {SAME_GROUP} AND position < own.position)"
        );
        Ok(!self.conn.exists(&sql, [seq])?)
    }
}

/// Returns the unique key of a task, if it merges calls.
pub(super) fn merge_key(conn: &Connection, head: &Head) -> JobResult<Option<String>> {
    if !head.flags.merges_calls() {
        return Ok(None);
    }
    conn.query_optional("SELECT grp FROM group_order WHERE task = ?1", [head.seq], |row| row.get(0))
}

/// Returns the unfinished tasks with a unique key that merges calls: by task name, and newest first.
pub(super) fn with_merge_key(
    view: &View<'_>,
    queue: &QueueName,
    key: &str,
) -> JobResult<BTreeMap<String, Vec<TaskId>>> {
    let in_queue = "own.queue = (SELECT id FROM queues WHERE name = ?1) AND is_key = 1 AND position IS NOT NULL";
    let next_name = format!("SELECT min(name) FROM group_order own WHERE {in_queue} AND name > ?2");
    let members = format!(
        "SELECT seq, priority, enqueued_at FROM group_order own JOIN tasks ON seq = task
         WHERE {in_queue} AND own.name = ?2 AND own.grp = ?3 ORDER BY position DESC"
    );

    let mut found = BTreeMap::<_, Vec<_>>::new();
    let mut name = String::new();
    // The index is sorted by name before key, so this jumps from each name to the next.
    while let Some(next) = view.conn.query_one(&next_name, [queue.as_str(), &name], |row| row.get(0))? {
        name = next;
        for id in view.conn.query_all(&members, [queue.as_str(), &name, key], |row| LocalId::read(row, 0))? {
            found.entry(name.clone()).or_default().push(id.in_queue(queue));
        }
    }
    Ok(found)
}

/// Returns the number of held groups, and those that have been held longest.
pub(super) fn held_groups(conn: &Connection, queue: i64, name: &QueueName) -> JobResult<(u64, Vec<HeldGroup>)> {
    let holds = "FROM group_order own JOIN tasks ON tasks.seq = own.task
                   WHERE own.queue = ?1 AND held_until IS NOT NULL";
    let count = conn.query_one(&format!("SELECT count(*) {holds}"), [queue], |row| row.get::<u64>(0))?;

    let sql = format!(
        "SELECT seq, priority, enqueued_at, tasks.name, own.grp, finished_at, (SELECT count(*) - 1 FROM {SAME_GROUP})
         {holds} ORDER BY held_until LIMIT ?2"
    );
    let read = |row: &Row<'_>| {
        Ok(build!(HeldGroup {
            dead_letter: LocalId::read(row, 0)?.in_queue(name),
            task: row.get(3)?,
            group: row.get(4)?,
            since: Timestamp::from_millis(row.get(5)?),
            waiting: row.get::<u64>(6)?,
        }))
    };
    Ok((count, conn.query_all(&sql, params![queue, sql_int(QueuedGroup::LISTED)], read)?))
}

/// Returns the first task of the group in which a task waits.
pub(super) fn blocker(conn: &Connection, head: &Head) -> JobResult<Option<LocalId>> {
    if !head.waits_for_group() {
        return Ok(None);
    }
    let sql = format!(
        "SELECT seq, priority, enqueued_at FROM tasks WHERE seq <> ?1
         AND seq = (SELECT (SELECT task FROM {SAME_GROUP} ORDER BY position LIMIT 1)
                    FROM group_order own WHERE task = ?1)"
    );
    conn.query_optional(&sql, [head.seq], |row| LocalId::read(row, 0))
}
