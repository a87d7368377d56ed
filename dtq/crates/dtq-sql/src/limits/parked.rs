//! The parked tasks of each lane. They wait for a limit, for their group to be served, or for a worker that knows them.
//!
//! A parked task stays `queued`, but the bit [`PARKED`] in its key sorts it after all other ready tasks. The table `parked`
//! finds it by its lane.

use rusqlite::{Connection, OptionalExtension, Row, params};

use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::task_format::{Body, CANCELLED, Head, PARKED, head_and_body, sql_limit};

/// A ready task that a claim may start next.
pub(crate) struct Candidate {
    pub(crate) head: Head,
    pub(crate) body: Body,
}

impl Candidate {
    /// Reads the columns of [`head_and_body!`].
    pub(crate) fn read(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self { head: Head::read(row)?, body: Body::read(row)? })
    }

    /// The same for a task in the lane of a name or group. It is damaged if its row names another lane.
    pub(super) fn read_parked(row: &Row<'_>, name: &str, group: Option<&str>) -> rusqlite::Result<Self> {
        let mut task = Self::read(row)?;
        if task.body.name != name {
            task.body.damaged = Some("name");
        } else if task.body.group.as_deref() != group {
            task.body.damaged = Some("group");
        }
        Ok(task)
    }
}

/// Returns the first tasks without a group that are parked under a name, up to a place.
pub(super) fn first(conn: &Connection, queue: i64, name: &str, last: i64, count: usize) -> JobResult<Vec<Candidate>> {
    let sql = concat!(
        "SELECT ",
        head_and_body!(),
        " FROM parked JOIN tasks ON seq = task
          WHERE parked.queue = ?1 AND lane = ?2 AND place <= ?3 ORDER BY place LIMIT ?4"
    );
    let mut select = conn.prepare_cached(sql)?;
    let tasks = select
        .query_map(params![queue, name, last, sql_limit(count)], |row| Candidate::read_parked(row, name, None))?;
    Ok(tasks.collect::<rusqlite::Result<_>>()?)
}

/// Returns true if a lane has a task.
pub(super) fn any(conn: &Connection, queue: i64, lane: &str) -> JobResult<bool> {
    Ok(conn.prepare_cached("SELECT 1 FROM parked WHERE queue = ?1 AND lane = ?2")?.exists(params![queue, lane])?)
}

impl QueueTxn<'_> {
    /// Parks a ready task that may not start.
    pub(crate) fn park(&mut self, Candidate { head, body }: &Candidate) -> JobResult<()> {
        self.prepare("UPDATE tasks SET key = ?2 WHERE seq = ?1")?.execute([head.seq, head.key | PARKED])?;
        self.enter_lane(head.seq, head.key, &body.name, body.group.as_deref())
    }

    /// Returns the key of a task that becomes ready at a place. If the task has a group, this parks it.
    pub(crate) fn park_if_grouped(&mut self, head: &Head, place: i64) -> JobResult<i64> {
        if !head.flags.has_group() || place >= PARKED {
            return Ok(place);
        }
        let read = |row: &Row<'_>| Ok(row.get::<_, String>(0).ok().zip(row.get::<_, String>(1).ok()));
        let lane = self.prepare("SELECT name, grp FROM tasks WHERE seq = ?1")?.query_row([head.seq], read)?;
        // The claim that finds a damaged task ends it.
        let Some((name, group)) = lane.filter(|(name, _)| !name.contains(' ')) else { return Ok(place) };
        self.enter_lane(head.seq, place, &name, Some(&group))?;
        Ok(place | PARKED)
    }

    /// Adds a task to its lane. The caller sets [`PARKED`] in its key.
    pub(crate) fn enter_lane(&mut self, task: i64, place: i64, name: &str, group: Option<&str>) -> JobResult<()> {
        let sql = "INSERT INTO parked (queue, lane, place, task) VALUES (?1, ?2 || coalesce(' ' || ?3, ''), ?4, ?5)";
        self.prepare(sql)?.execute(params![self.queue.id, name, group, place, task])?;
        group.map_or(Ok(()), |group| self.join_group(name, group))
    }

    /// Like [`Self::unpark`], but faster, for a task that is known to be intact.
    pub(crate) fn leave_lane(&self, Candidate { head, body }: &Candidate) -> JobResult<()> {
        let sql = "DELETE FROM parked WHERE queue = ?1 AND lane = ?2 || coalesce(' ' || ?3, '') AND place = ?4";
        self.prepare(sql)?.execute(params![self.queue.id, body.name, body.group, head.place()])?;
        body.group.as_deref().map_or(Ok(()), |group| self.leave_group(&body.name, group))
    }

    /// Adds a row for a name without a limit, so that other workers find its parked tasks.
    pub(crate) fn add_name(&mut self, name: &str) -> JobResult<()> {
        self.prepare("INSERT OR IGNORE INTO limits (queue, name) VALUES (?1, ?2)")?
            .execute(params![self.queue.id, name])?;
        self.queue.wakes.all();
        self.set_by_name(true)
    }

    /// Removes the parking of a task that ends or is delayed.
    pub(crate) fn unpark(&mut self, head: &Head) -> JobResult<()> {
        // Suspects and resumptions have the keys of parked tasks, but are in no lane.
        if !head.is_parked() || head.flags.is_suspect() || head.key >= CANCELLED {
            return Ok(());
        }
        let sql = "DELETE FROM parked WHERE queue = ?1 AND place = ?3
                   AND lane = (SELECT name || coalesce(' ' || grp, '') FROM tasks WHERE seq = ?2)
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
}
