//! Serves the groups of a task name round-robin, so that one group's backlog cannot starve the others.
//!
//! The table `round_robin` is the rotation, in the order of `next_start` and `sequence`. The first group with a free permit
//! is served next. A group that has started a task gets a new `sequence`, which moves it to the back.

use dtq_core::types::{Priority, Rate, Timestamp};
use rusqlite::{Connection, OptionalExtension, params};

use super::lane;
use super::parked::{self, Parked};
use super::permits::Permits;
use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::limit_format::read_groups;
use crate::task_format::place;

const OF_GROUP: &str = "queue = ?1 AND name = ?2 AND grp = ?3";

/// Returns the first parked task of the first group with a free permit. `concurrency` is the limit of each group.
pub(super) fn peek(
    conn: &Connection,
    queue: i64,
    name: &str,
    concurrency: Option<u32>,
    permits: &Permits,
) -> JobResult<Option<Parked>> {
    let sql = "SELECT grp, next_start, sequence FROM round_robin WHERE queue = ?1 AND name = ?2 AND parked > 0
               ORDER BY next_start, sequence";
    let mut select = conn.prepare_cached(sql)?;
    let mut rows = select.query(params![queue, name])?;

    while let Some(row) = rows.next()? {
        let lane = lane(name, &row.get::<_, String>(0)?);
        // This skips few groups: each group at its limit has a running task.
        if !permits.is_available(&lane, concurrency) {
            continue;
        }
        let Some(first) = parked::first(conn, queue, &lane)? else { continue };
        return Ok(Some(Parked {
            // With the priority of its first task, one group could delay the others.
            place: place(Priority::default(), row.get(2)?),
            not_before: Timestamp::from_millis(row.get(1)?),
            row: first.row,
        }));
    }
    Ok(None)
}

/// Returns from when the rate and the hold of a group permit a start.
pub(super) fn next_start(conn: &Connection, queue: i64, name: &str, group: &str) -> JobResult<Timestamp> {
    let mut select = conn.prepare_cached(&format!("SELECT next_start FROM round_robin WHERE {OF_GROUP}"))?;
    let time = select.query_row(params![queue, name, group], |row| row.get(0)).optional()?;
    Ok(Timestamp::from_millis(time.unwrap_or(0)))
}

impl QueueTxn<'_> {
    /// Lets groups start tasks again when their waiting time is over, and deletes idle ones. Returns false if no task of the
    /// queue has groups.
    pub(crate) fn update_rotation(&self) -> JobResult<bool> {
        let sql = "SELECT 1 FROM limits WHERE queue = ?1 AND groups IS NOT NULL";
        if !self.queue.by_name || !self.prepare(sql)?.exists([self.queue.id])? {
            return Ok(false);
        }
        let now = self.now.as_millis();
        let sql = "UPDATE round_robin SET next_start = 0 WHERE queue = ?1 AND next_start > 0 AND next_start <= ?2";
        self.prepare(sql)?.execute([self.queue.id, now])?;
        self.delete_idle_groups()?;
        Ok(true)
    }

    /// Deletes the groups without parked tasks whose earlier starts no longer count.
    pub(crate) fn delete_idle_groups(&self) -> JobResult<()> {
        let sql = "DELETE FROM round_robin WHERE queue = ?1 AND parked = 0 AND tat <= ?2";
        self.prepare(sql)?.execute([self.queue.id, self.now.as_millis().saturating_mul(1000)])?;
        Ok(())
    }

    /// Computes again when the groups of a name may start a task, because their rate changed or the clock was set back.
    /// A group whose parked task may start already keeps its position.
    pub(crate) fn update_group_starts(&self, name: &str) -> JobResult<()> {
        let sql = "SELECT groups FROM limits WHERE queue = ?1 AND name = ?2";
        let limits: Option<Option<String>> =
            self.prepare(sql)?.query_row(params![self.queue.id, name], |row| row.get(0)).optional()?;
        let rate = limits.flatten().as_deref().and_then(read_groups).and_then(|limits| limits.rate);

        let sql = "SELECT grp, tat, held_until FROM round_robin
                   WHERE queue = ?1 AND name = ?2 AND (next_start > 0 OR parked = 0)";
        let read = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?, row.get(2)?));
        let groups: Vec<(String, i64, i64)> =
            self.prepare(sql)?.query_map(params![self.queue.id, name], read)?.collect::<rusqlite::Result<_>>()?;

        let mut update =
            self.prepare(&format!("UPDATE round_robin SET next_start = iif(?4 > ?5, ?4, 0) WHERE {OF_GROUP}"))?;
        for (group, tat, held_until) in groups {
            let by_rate = rate.map_or(0, |rate| rate.next_start(tat, self.now).as_millis());
            update.execute(params![self.queue.id, name, group, by_rate.max(held_until), self.now.as_millis()])?;
        }
        Ok(())
    }

    /// Moves a group that has started a task to the back, and counts the start towards its `rate`.
    pub(crate) fn rotate(&mut self, name: &str, group: &str, rate: Option<Rate>) -> JobResult<()> {
        let sequence = self.queue.next_sequence();
        let Some(rate) = rate else {
            let sql = format!("UPDATE round_robin SET sequence = ?4 WHERE {OF_GROUP}");
            self.prepare(&sql)?.execute(params![self.queue.id, name, group, sequence])?;
            return Ok(());
        };
        let sql = format!("SELECT tat FROM round_robin WHERE {OF_GROUP}");
        let tat = self.prepare(&sql)?.query_row(params![self.queue.id, name, group], |row| row.get(0)).optional()?;
        let tat = rate.start(tat.unwrap_or(0), self.now, 1);
        let next = Some(rate.next_start(tat, self.now)).filter(|next| *next > self.now).unwrap_or_default();
        let sql =
            "INSERT INTO round_robin (queue, name, grp, parked, sequence, tat, next_start) VALUES (?1, ?2, ?3, 0, ?4, ?5, ?6)
                   ON CONFLICT (queue, name, grp)
                   DO UPDATE SET sequence = excluded.sequence, tat = excluded.tat, next_start = excluded.next_start";
        self.prepare(sql)?.execute(params![self.queue.id, name, group, sequence, tat, next.as_millis()])?;
        Ok(())
    }

    /// Called when a parked task of a group starts, or is not ready any more.
    pub(crate) fn leave_group(&self, name: &str, group: &str) -> JobResult<()> {
        let sql = format!("UPDATE round_robin SET parked = parked - 1 WHERE {OF_GROUP}");
        self.prepare(&sql)?.execute(params![self.queue.id, name, group])?;
        Ok(())
    }
}
