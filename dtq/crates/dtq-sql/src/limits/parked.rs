//! The parked tasks of each lane. They wait for a limit, for their group to be served, or for a worker that knows them.
//!
//! A parked task stays `queued`, but the bit [`PARKED`] in its key sorts it after all other ready tasks. The table `parked`
//! finds it by its lane.

use dtq_core::types::{Status, Timestamp};
use rusqlite::{Connection, OptionalExtension, Row, params};

use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::task_format::{CANCELLED, Head, PARKED, SEQUENCE_MASK, status_code};

/// The condition for a task that has a group, in a statement whose first parameter is the queue.
const HAS_GROUP: &str = "grp IS NOT NULL AND name IN (SELECT name FROM limits WHERE queue = ?1 AND groups IS NOT NULL)";

/// A parked task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Parked {
    /// Its position among the ready tasks. A task with a group has the position of its group.
    pub(crate) place: i64,
    pub(crate) row: i64,
    /// From when the rate and the hold of its group let it start.
    pub(super) not_before: Timestamp,
}

/// Returns the first parked task of a lane.
pub(super) fn first(conn: &Connection, queue: i64, lane: &str) -> JobResult<Option<Parked>> {
    let sql = "SELECT place, task FROM parked WHERE queue = ?1 AND lane = ?2 ORDER BY place LIMIT 1";
    let read = |row: &Row<'_>| Ok(Parked { place: row.get(0)?, row: row.get(1)?, not_before: Timestamp::default() });
    Ok(conn.prepare_cached(sql)?.query_row(params![queue, lane], read).optional()?)
}

impl QueueTxn<'_> {
    /// Parks a ready task until its name may start.
    pub(crate) fn park(&mut self, head: &Head, name: &str) -> JobResult<()> {
        self.prepare("UPDATE tasks SET key = ?2 WHERE seq = ?1")?.execute([head.seq, head.key | PARKED])?;
        let sql = "INSERT INTO parked (queue, lane, place, task) VALUES (?1, ?2, ?3, ?4)";
        self.prepare(sql)?.execute(params![self.queue.id, name, head.key, head.seq])?;
        Ok(())
    }

    /// Adds a row for a name without a limit, so that other workers find its parked tasks.
    pub(crate) fn add_name(&mut self, name: &str) -> JobResult<()> {
        self.prepare("INSERT OR IGNORE INTO limits (queue, name) VALUES (?1, ?2)")?
            .execute(params![self.queue.id, name])?;
        self.queue.wakes.all();
        self.set_by_name(true)
    }

    /// Removes the parking of a task that starts, ends or is delayed.
    pub(crate) fn unpark(&mut self, head: &Head) -> JobResult<()> {
        // Suspects and resumptions have the keys of parked tasks, but are in no lane.
        if !head.is_parked() || head.flags.is_suspect() || head.key >= CANCELLED {
            return Ok(());
        }
        // It was parked by its name alone if the name had no groups then.
        let sql = "DELETE FROM parked WHERE queue = ?1 AND place = ?3 AND lane IN
                       (SELECT name FROM tasks WHERE seq = ?2
                        UNION ALL SELECT name || ' ' || grp FROM tasks WHERE seq = ?2 AND grp IS NOT NULL)
                   RETURNING lane";
        let place = [self.queue.id, head.seq, head.key & !PARKED];
        let mut lane: Option<String> = self.prepare(sql)?.query_row(place, |row| row.get(0)).optional()?;
        if lane.is_none() {
            // Its name or its group is damaged, so this reads all lanes.
            let sql = "DELETE FROM parked WHERE queue = ?1 AND task = ?2 RETURNING lane";
            lane = self.prepare(sql)?.query_row([self.queue.id, head.seq], |row| row.get(0)).optional()?;
        }
        match lane.as_deref().and_then(|lane| lane.split_once(' ')) {
            Some((name, group)) => self.leave_group(name, group),
            None => Ok(()),
        }
    }

    /// Parks the ready tasks up to a key, so that the round-robin knows their groups.
    pub(crate) fn park_up_to(&mut self, last: i64) -> JobResult<()> {
        let tasks = [self.queue.id, status_code(Status::Queued), last];
        let new_groups = format!(
            "INSERT INTO round_robin (queue, name, grp, parked, sequence)
             SELECT queue, name, grp, count(*), min(key & {SEQUENCE_MASK}) FROM tasks
             WHERE queue = ?1 AND status = ?2 AND key <= ?3 AND {HAS_GROUP} GROUP BY name, grp
             ON CONFLICT (queue, name, grp) DO UPDATE SET parked = parked + excluded.parked,
                 sequence = CASE parked WHEN 0 THEN max(sequence, excluded.sequence) ELSE sequence END"
        );
        self.prepare(&new_groups)?.execute(tasks)?;

        let lanes = format!(
            "INSERT INTO parked (queue, lane, place, task)
             SELECT queue, iif({HAS_GROUP}, name || ' ' || grp, name), key, seq FROM tasks
             WHERE queue = ?1 AND status = ?2 AND key <= ?3"
        );
        self.prepare(&lanes)?.execute(tasks)?;

        // A claim finds parked tasks by the names in this table.
        let names = "INSERT OR IGNORE INTO limits (queue, name)
                     SELECT DISTINCT queue, name FROM tasks WHERE queue = ?1 AND status = ?2 AND key <= ?3";
        self.prepare(names)?.execute(tasks)?;

        let keys = format!("UPDATE tasks SET key = key | {PARKED} WHERE queue = ?1 AND status = ?2 AND key <= ?3");
        self.prepare(&keys)?.execute(tasks)?;
        Ok(())
    }

    /// Moves the parked tasks of a name to their groups, which it had not before.
    pub(crate) fn move_to_groups(&self, name: &str) -> JobResult<()> {
        let parked = "FROM parked JOIN tasks ON tasks.seq = parked.task
                      WHERE parked.queue = ?1 AND parked.lane = ?2 AND grp IS NOT NULL";
        let groups = format!(
            "INSERT INTO round_robin (queue, name, grp, parked, sequence)
             SELECT tasks.queue, name, grp, count(*), min(place & {SEQUENCE_MASK}) {parked} GROUP BY grp
             ON CONFLICT (queue, name, grp) DO UPDATE SET parked = parked + excluded.parked"
        );
        let lanes = format!(
            "INSERT INTO parked (queue, lane, place, task)
             SELECT tasks.queue, name || ' ' || grp, place, task {parked}"
        );
        let moved = "DELETE FROM parked WHERE queue = ?1 AND lane = ?2
                     AND task IN (SELECT seq FROM tasks WHERE seq = parked.task AND grp IS NOT NULL)";
        for sql in [&groups, &lanes, moved] {
            self.prepare(sql)?.execute(params![self.queue.id, name])?;
        }
        Ok(())
    }
}
