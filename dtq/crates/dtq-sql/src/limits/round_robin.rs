//! Serves groups round-robin, so that one group's backlog cannot starve the others.
//!
//! The table `round_robin` is the rotation, in the order of `next_start` and `sequence`. The first group with a free permit
//! is served next. A group that has started a task gets a new `sequence`, which moves it to the back.

use dtq_core::types::{GroupLimits, Rate, Timestamp};
use rusqlite::{Connection, OptionalExtension, params};

use super::lane;
use super::parked::Candidate;
use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::limit_format::read_groups;
use crate::task_format::{HEAD_AND_BODY, head_and_body, sql_limit};

const OF_GROUP: &str = "queue = ?1 AND name = ?2 AND grp = ?3";

/// A group in the rotation.
pub(super) struct Turn {
    group: String,
    pub(super) sequence: i64,
    /// From when its rate and its hold let it start a task.
    pub(super) not_before: Timestamp,
}

/// Returns the first groups of a name whose lanes have a free permit.
pub(super) fn first_turns(
    conn: &Connection,
    queue: i64,
    name: &str,
    count: usize,
    has_permit: &dyn Fn(&str) -> bool,
) -> JobResult<Vec<Turn>> {
    let sql = "SELECT grp, sequence, next_start FROM round_robin WHERE queue = ?1 AND name = ?2 AND parked > 0
               ORDER BY next_start, sequence";
    let mut select = conn.prepare_cached(sql)?;
    let mut rows = select.query(params![queue, name])?;

    let mut turns = Vec::new();
    while turns.len() < count
        && let Some(row) = rows.next()?
    {
        let group: String = row.get(0)?;
        // This skips few groups: each group at its limit has a running task.
        if has_permit(&lane(name, &group)) {
            turns.push(Turn { group, sequence: row.get(1)?, not_before: Timestamp::from_millis(row.get(2)?) });
        }
    }
    Ok(turns)
}

/// Returns the first `share` tasks for each of some consecutive turns of a name, with one query.
pub(super) fn tasks_of(
    conn: &Connection,
    queue: i64,
    name: &str,
    turns: &[Turn],
    share: usize,
) -> JobResult<Vec<Vec<Candidate>>> {
    let Some((first, last)) = turns.first().zip(turns.last()) else { return Ok(Vec::new()) };
    let sql = concat!("SELECT ", head_and_body!(), ", turn FROM (SELECT sequence AS turn, name || ' ' || grp AS own FROM round_robin
                      WHERE queue = ?1 AND name = ?2 AND parked > 0 AND next_start = 0 AND sequence BETWEEN ?3 AND ?4)
         CROSS JOIN tasks WHERE seq IN (SELECT task FROM parked WHERE queue = ?1 AND lane = own ORDER BY place LIMIT ?5)");
    let mut select = conn.prepare_cached(sql)?;
    let mut rows = select.query(params![queue, name, first.sequence, last.sequence, sql_limit(share)])?;

    let mut lanes: Vec<Vec<Candidate>> = turns.iter().map(|_| Vec::new()).collect();
    while let Some(row) = rows.next()? {
        if let Ok(at) = turns.binary_search_by_key(&row.get(HEAD_AND_BODY)?, |turn| turn.sequence) {
            lanes[at].push(Candidate::read_parked(row, name, Some(&turns[at].group))?);
        }
    }
    lanes.iter_mut().for_each(|lane| lane.sort_by_key(|task| task.head.key));
    Ok(lanes)
}

/// Returns from when the rate and the hold of a group permit a start.
pub(super) fn next_start(conn: &Connection, queue: i64, name: &str, group: &str) -> JobResult<Timestamp> {
    let mut select = conn.prepare_cached(&format!("SELECT next_start FROM round_robin WHERE {OF_GROUP}"))?;
    let time = select.query_row(params![queue, name, group], |row| row.get(0)).optional()?;
    Ok(Timestamp::from_millis(time.unwrap_or(0)))
}

impl QueueTxn<'_> {
    /// Lets groups start tasks again when their waiting time is over, and deletes idle ones.
    pub(crate) fn update_rotation(&self) -> JobResult<()> {
        let now = self.now.as_millis();
        let sql = "UPDATE round_robin SET next_start = 0 WHERE queue = ?1 AND next_start > 0 AND next_start <= ?2";
        self.prepare(sql)?.execute([self.queue.id, now])?;
        self.delete_idle_groups()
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

    /// Moves a group that has started a task to the back, and counts the start towards its `rate`. Returns true if that permits
    /// another start now.
    pub(crate) fn rotate(&mut self, name: &str, group: &str, rate: Option<Rate>) -> JobResult<bool> {
        let sequence = self.queue.next_sequence();
        let Some(rate) = rate else {
            let sql = format!("UPDATE round_robin SET sequence = ?4 WHERE {OF_GROUP}");
            self.prepare(&sql)?.execute(params![self.queue.id, name, group, sequence])?;
            return Ok(true);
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
        Ok(next <= self.now)
    }

    /// Called when a task of a group is parked. A group without other tasks joins at the back.
    pub(super) fn join_group(&mut self, name: &str, group: &str) -> JobResult<()> {
        let sql = format!("UPDATE round_robin SET parked = parked + 1 WHERE {OF_GROUP} AND parked > 0");
        if self.prepare(&sql)?.execute(params![self.queue.id, name, group])? > 0 {
            return Ok(());
        }
        let sequence = self.queue.next_sequence();
        let sql = "INSERT INTO round_robin (queue, name, grp, parked, sequence) VALUES (?1, ?2, ?3, 1, ?4)
                   ON CONFLICT (queue, name, grp) DO UPDATE SET parked = 1, sequence = excluded.sequence";
        self.prepare(sql)?.execute(params![self.queue.id, name, group, sequence])?;

        // A task may be enqueued before any worker has declared that its name has groups.
        let sql = "INSERT INTO limits (queue, name, groups) VALUES (?1, ?2, ?3)
                   ON CONFLICT (queue, name) DO UPDATE SET groups = excluded.groups WHERE groups IS NULL";
        self.prepare(sql)?.execute(params![self.queue.id, name, GroupLimits::default().write()])?;
        self.set_by_name(true)
    }

    /// Called when a parked task of a group starts, or is not ready any more.
    pub(crate) fn leave_group(&self, name: &str, group: &str) -> JobResult<()> {
        let sql = format!("UPDATE round_robin SET parked = parked - 1 WHERE {OF_GROUP}");
        self.prepare(&sql)?.execute(params![self.queue.id, name, group])?;
        Ok(())
    }
}
