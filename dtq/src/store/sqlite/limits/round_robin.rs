//! The turns of groups. In a queue with groups, a claim first parks all ready tasks. Then it starts the first task of the group
//! that started one longest ago.

use std::time::Duration;

use rusqlite::{OptionalExtension, params};

use super::read_groups;
use crate::store::BATCH;
use crate::store::sqlite::engine::transaction::Step;
use crate::store::sqlite::errors::Outcome;
use crate::store::sqlite::task_format::{Head, PARKED, TURN_MASK, millis, status_code};
use crate::types::{GroupLimits, Rate, Status};

/// How many tasks a claim parks so that groups can take turns.
const AHEAD: i64 = 8 * BATCH as i64;

/// The condition for a task that has a group, in a statement whose first parameter is the queue.
const HAS_GROUP: &str = "grp IS NOT NULL AND name IN (SELECT name FROM limits WHERE queue = ?1 AND groups IS NOT NULL)";

const OF_GROUP: &str = "queue = ?1 AND name = ?2 AND grp = ?3";

impl Step<'_> {
    /// Parks the ready tasks. Returns false if there are more than one call parks.
    pub(crate) fn park_ready(&mut self) -> Outcome<bool> {
        let (queue, status) = (self.queue.id, status_code(Status::Queued));
        let sql = "SELECT count(*), max(key) FROM
                   (SELECT key FROM tasks WHERE queue = ?1 AND status = ?2 AND key < ?3 ORDER BY key LIMIT ?4)";
        let read = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?));
        let params = params![queue, status, PARKED, AHEAD];
        let (count, last): (i64, Option<i64>) = self.prepare(sql)?.query_row(params, read)?;
        let Some(last) = last else { return Ok(true) };
        let tasks = [queue, status, last];
        let new_groups = format!(
            "INSERT INTO turns (queue, name, grp, parked, turn)
             SELECT queue, name, grp, count(*), min(key & {TURN_MASK}) FROM tasks
             WHERE queue = ?1 AND status = ?2 AND key <= ?3 AND {HAS_GROUP} GROUP BY name, grp
             ON CONFLICT (queue, name, grp) DO UPDATE SET parked = parked + excluded.parked,
                 turn = CASE parked WHEN 0 THEN max(turn, excluded.turn) ELSE turn END"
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
        Ok(count < AHEAD)
    }

    /// Moves the parked tasks of a name to their groups, which it had not before.
    pub(crate) fn move_to_groups(&self, name: &str) -> Outcome<()> {
        let parked = "FROM parked JOIN tasks ON tasks.seq = parked.task
                      WHERE parked.queue = ?1 AND parked.lane = ?2 AND grp IS NOT NULL";
        let groups = format!(
            "INSERT INTO turns (queue, name, grp, parked, turn)
             SELECT tasks.queue, name, grp, count(*), min(place & {TURN_MASK}) {parked} GROUP BY grp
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

    /// Lets groups start tasks again when their waiting time is over. Deletes groups without parked tasks whose earlier starts
    /// no longer count. Returns false if no task of the queue has groups.
    pub(crate) fn update_turns(&self) -> Outcome<bool> {
        let sql = "SELECT 1 FROM limits WHERE queue = ?1 AND groups IS NOT NULL";
        if !self.queue.by_name || !self.prepare(sql)?.exists([self.queue.id])? {
            return Ok(false);
        }
        let now = self.now.as_millis();
        let sql = "UPDATE turns SET next_start = 0 WHERE queue = ?1 AND next_start > 0 AND next_start <= ?2";
        self.prepare(sql)?.execute([self.queue.id, now])?;
        let sql = "DELETE FROM turns WHERE queue = ?1 AND parked = 0 AND used_until <= ?2";
        self.prepare(sql)?.execute([self.queue.id, now.saturating_mul(1000)])?;
        Ok(true)
    }

    /// Computes again when the groups of a name may start a task, because their rate changed or the clock was set back.
    /// A group whose parked task may start already keeps its turn.
    pub(crate) fn update_group_starts(&self, name: &str) -> Outcome<()> {
        let sql = "SELECT groups FROM limits WHERE queue = ?1 AND name = ?2";
        let limits: Option<Option<String>> =
            self.prepare(sql)?.query_row(params![self.queue.id, name], |row| row.get(0)).optional()?;
        let rate = limits.flatten().as_deref().and_then(read_groups).and_then(|limits| limits.rate);

        let sql = "SELECT grp, used_until, held_until FROM turns
                   WHERE queue = ?1 AND name = ?2 AND (next_start > 0 OR parked = 0)";
        let read = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?, row.get(2)?));
        let groups: Vec<(String, i64, i64)> =
            self.prepare(sql)?.query_map(params![self.queue.id, name], read)?.collect::<rusqlite::Result<_>>()?;

        let mut update =
            self.prepare(&format!("UPDATE turns SET next_start = iif(?4 > ?5, ?4, 0) WHERE {OF_GROUP}"))?;
        for (group, used_until, held_until) in groups {
            let by_rate = rate.map_or(0, |rate| rate.next_start(used_until, self.now).as_millis());
            update.execute(params![self.queue.id, name, group, by_rate.max(held_until), self.now.as_millis()])?;
        }
        Ok(())
    }

    /// Moves a group that has started a task to the end of the turns. `rate`: of the group.
    pub(crate) fn end_turn(&mut self, name: &str, group: &str, rate: Option<Rate>) -> Outcome<()> {
        let turn = self.queue.next_turn();
        let Some(rate) = rate else {
            let sql = format!("UPDATE turns SET turn = ?4 WHERE {OF_GROUP}");
            self.prepare(&sql)?.execute(params![self.queue.id, name, group, turn])?;
            return Ok(());
        };
        let sql = format!("SELECT used_until FROM turns WHERE {OF_GROUP}");
        let used_until =
            self.prepare(&sql)?.query_row(params![self.queue.id, name, group], |row| row.get(0)).optional()?;
        let used_until = rate.start(used_until.unwrap_or(0), self.now, 1);
        let next = Some(rate.next_start(used_until, self.now)).filter(|next| *next > self.now).unwrap_or_default();
        let sql =
            "INSERT INTO turns (queue, name, grp, parked, turn, used_until, next_start) VALUES (?1, ?2, ?3, 0, ?4, ?5, ?6)
                   ON CONFLICT (queue, name, grp)
                   DO UPDATE SET turn = excluded.turn, used_until = excluded.used_until, next_start = excluded.next_start";
        self.prepare(sql)?.execute(params![self.queue.id, name, group, turn, used_until, next.as_millis()])?;
        Ok(())
    }

    /// Called when a parked task of a group starts, or is not ready any more.
    pub(crate) fn leave_group(&self, name: &str, group: &str) -> Outcome<()> {
        let sql = format!("UPDATE turns SET parked = parked - 1 WHERE {OF_GROUP}");
        self.prepare(&sql)?.execute(params![self.queue.id, name, group])?;
        Ok(())
    }

    /// Lets no task of the same group start for `delay`, or no task of the same name if the task has no group. The latest end
    /// of several holds applies.
    pub(crate) fn hold(&mut self, head: &Head, delay: Duration) -> Outcome<()> {
        let sql = "SELECT name, grp, (SELECT groups FROM limits WHERE queue = tasks.queue AND name = tasks.name)
                   FROM tasks WHERE seq = ?1";
        let read = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?, row.get(2)?));
        let (name, group, groups): (String, Option<String>, Option<String>) =
            self.prepare(sql)?.query_row([head.seq], read)?;
        let (Some(group), Some(GroupLimits { rate, .. })) = (group, groups.as_deref().and_then(read_groups)) else {
            return self.hold_name(&name, delay);
        };
        let until = self.now.plus(delay);
        // After that time, its tasks start at the even rate.
        let used_until = rate.map_or(until.as_millis().saturating_mul(1000), |rate| rate.used_until_for(until));
        let turn = self.queue.next_turn();
        let sql = "INSERT INTO turns (queue, name, grp, parked, turn, used_until, next_start, held_until, held_ms)
                   VALUES (?1, ?2, ?3, 0, ?4, ?5, ?6, ?6, ?7)
                   ON CONFLICT (queue, name, grp) DO UPDATE SET used_until = max(used_until, excluded.used_until),
                       next_start = max(next_start, excluded.next_start), held_until = max(held_until, excluded.held_until),
                       held_ms = iif(excluded.held_until > held_until, excluded.held_ms, held_ms)";
        self.prepare(sql)?.execute(params![
            self.queue.id,
            name,
            group,
            turn,
            used_until,
            until.as_millis(),
            millis(delay)
        ])?;
        Ok(())
    }

    /// Releases the groups that are held. Returns false if there were none.
    pub(crate) fn release_held_groups(&self) -> Outcome<bool> {
        let sql = "UPDATE turns SET next_start = 0, held_until = 0, used_until = min(used_until, ?2 * 1000)
                   WHERE queue = ?1 AND held_until > ?2";
        Ok(self.prepare(sql)?.execute([self.queue.id, self.now.as_millis()])? > 0)
    }

    /// Ends the limits of the groups of a task. While tasks are parked, the groups still take turns. Workers declare this again
    /// and again.
    pub(crate) fn end_group_limits(&self, name: &str) -> Outcome<bool> {
        let sql = "UPDATE limits SET groups = iif(still, ?3, NULL)
                   FROM (SELECT EXISTS (SELECT 1 FROM turns WHERE queue = ?1 AND name = ?2 AND parked > 0) AS still)
                   WHERE queue = ?1 AND name = ?2 AND groups IS NOT NULL AND groups IS NOT iif(still, ?3, NULL)";
        Ok(self.prepare(sql)?.execute(params![self.queue.id, name, GroupLimits::default().write()])? > 0)
    }
}
