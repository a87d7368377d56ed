//! The parked tasks of each lane. They wait for a limit, for their group to be served, or for a worker that knows them.
//!
//! A parked task stays `queued`, but the bit [`PARKED`] in its key sorts it after all other ready tasks. The table
//! `parked` finds it by its lane.

use std::ops::RangeInclusive;

use rusqlite::params;

use super::lane;
use crate::database::connection::Connection;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::{Body, CANCELLED, Head, PARKED, SEQUENCE_MASK, head_and_body, place, priority_of, sql_int};
use crate::transaction::QueueTxn;
use crate::transaction::queue_row::FIRST_SEQUENCE;

/// A ready task that a claim may start next.
pub(crate) struct Candidate {
    pub(crate) head: Head,
    pub(crate) body: Body,
}

impl Candidate {
    /// Reads the columns of [`head_and_body!`].
    pub(crate) fn read(row: &Row<'_>) -> JobResult<Self> {
        Ok(Self { head: Head::read(row)?, body: Body::read(row)? })
    }

    /// Reads a task that was found in a lane. It counts as damaged if its row names another lane.
    pub(super) fn read_parked(row: &Row<'_>, name: &str, group: Option<&str>) -> JobResult<Self> {
        let mut task = Self::read(row)?;
        if task.body.name != name {
            task.body.damaged = Some("name");
        } else if task.body.group.as_deref() != group {
            task.body.damaged = Some("group");
        }
        Ok(task)
    }
}

/// The lane that a task's row names.
pub(crate) struct Lane {
    pub(crate) name: String,
    pub(crate) group: Option<String>,
    is_damaged: bool,
}

/// Returns the first tasks of a lane within a range of places.
pub(super) fn first(
    conn: &Connection,
    queue: i64,
    name: &str,
    group: Option<&str>,
    places: RangeInclusive<i64>,
    count: usize,
) -> JobResult<Vec<Candidate>> {
    let sql = concat!(
        "SELECT ",
        head_and_body!(),
        " FROM parked JOIN tasks ON seq = task
          WHERE parked.queue = ?1 AND lane = ?2 AND place BETWEEN ?3 AND ?4 ORDER BY place LIMIT ?5"
    );
    let lane = group.map_or_else(|| name.to_owned(), |group| lane(name, group));
    conn.query_all(sql, params![queue, lane, *places.start(), *places.end(), sql_int(count)], |row| {
        Candidate::read_parked(row, name, group)
    })
}

/// Returns true if a lane has a task.
pub(super) fn any(conn: &Connection, queue: i64, lane: &str) -> JobResult<bool> {
    conn.exists("SELECT 1 FROM parked WHERE queue = ?1 AND lane = ?2", params![queue, lane])
}

/// Returns the place of a task in the lane of its group. Groups have no rank 0, so a task with that rank goes to the
/// front of its priority instead: it gets a number below [`FIRST_SEQUENCE`].
fn place_in_group(head: &Head, wanted: i64) -> i64 {
    if wanted <= SEQUENCE_MASK { place(head.priority, wanted % FIRST_SEQUENCE) } else { wanted }
}

impl QueueTxn<'_> {
    pub(crate) fn lane_of(&self, head: &Head) -> JobResult<Lane> {
        self.conn.query_one("SELECT name, grp FROM tasks WHERE seq = ?1", [head.seq], |row| {
            let name: String = row.get(0)?;
            let is_damaged = row.is_invalid_text(0) || row.is_invalid_text(1) || name.contains(' ');
            Ok(Lane { name, group: row.get(1)?, is_damaged })
        })
    }

    /// Parks a ready task that may not start.
    pub(crate) fn park(&mut self, Candidate { head, body }: &Candidate) -> JobResult<()> {
        let place = if body.group.is_some() { place_in_group(head, head.key) } else { head.key };
        self.conn.execute("UPDATE tasks SET key = ?2 WHERE seq = ?1", [head.seq, place | PARKED])?;
        self.enter_lane(head.seq, place, &body.name, body.group.as_deref())
    }

    /// Returns true if the tasks with a name are parked as soon as they are ready.
    pub(crate) fn parks(&self, name: &str) -> JobResult<bool> {
        Ok(self.queue.state.by_name && self.rules(name)?.has_limit_or_cooldown(self.now))
    }

    /// Returns the key of a task that becomes ready at a place. If the task has a group or a limit, this parks it.
    pub(crate) fn park_if_needed(&mut self, head: &Head, place: i64) -> JobResult<i64> {
        let may_have_lane = head.flags.has_group() || self.queue.state.by_name;
        // Suspects and resumptions already have the bit, and are in no lane.
        if !may_have_lane || place >= PARKED {
            return Ok(place);
        }
        // The claim that finds a damaged task ends it.
        let Lane { name, group, is_damaged: false } = self.lane_of(head)? else { return Ok(place) };
        let place = match group {
            Some(_) => place_in_group(head, place),
            None if self.parks(&name)? => place,
            None => return Ok(place),
        };
        self.enter_lane(head.seq, place, &name, group.as_deref())?;
        Ok(place | PARKED)
    }

    /// Adds a task to its lane. The caller sets [`PARKED`] in its key.
    pub(crate) fn enter_lane(&mut self, task: i64, place: i64, name: &str, group: Option<&str>) -> JobResult<()> {
        let sql = "INSERT INTO parked (queue, lane, place, task) VALUES (?1, ?2 || coalesce(' ' || ?3, ''), ?4, ?5)";
        self.conn.execute(sql, params![self.queue.id, name, group, place, task])?;
        let Some(group) = group else { return Ok(()) };
        self.join_group(name, group, priority_of(place))
    }

    /// Takes a parked task out of its lane.
    pub(crate) fn leave_lane(&self, head: &Head, name: &str, group: Option<&str>) -> JobResult<()> {
        let sql = "DELETE FROM parked WHERE queue = ?1 AND place = ?4 AND lane = ?2 || coalesce(' ' || ?3, '')";
        self.conn.execute(sql, params![self.queue.id, name, group, head.place()])?;
        let Some(group) = group else { return Ok(()) };
        self.leave_group(name, group, priority_of(head.place()))
    }

    /// Adds a row for a name without a limit, so that claims find its parked tasks.
    pub(crate) fn add_name(&mut self, name: &str) -> JobResult<()> {
        self.conn.execute(
            "INSERT INTO limits (queue, name) VALUES (?1, ?2) ON CONFLICT DO NOTHING",
            params![self.queue.id, name],
        )?;
        self.queue.wakes.all();
        self.queue.state.by_name = true;
        Ok(())
    }

    /// Removes the parking of a task that ends or is delayed.
    pub(crate) fn unpark(&mut self, head: &Head) -> JobResult<()> {
        let Some(lane) = self.parked_in(head)? else { return Ok(()) };
        match lane.split_once(' ') {
            Some((name, group)) => self.leave_lane(head, name, Some(group)),
            None => self.leave_lane(head, &lane, None),
        }
    }

    /// Returns the lane in which a task is parked.
    fn parked_in(&self, head: &Head) -> JobResult<Option<String>> {
        // Suspects and resumptions have the keys of parked tasks, but are in no lane.
        if !head.is_parked() || head.flags.is_suspect() || head.key >= CANCELLED {
            return Ok(None);
        }
        let sql = "SELECT lane FROM parked WHERE queue = ?1 AND place = ?3
                   AND lane = (SELECT name || coalesce(' ' || grp, '') FROM tasks WHERE seq = ?2)";
        if let Some(lane) = self.conn.query_optional(sql, [self.queue.id, head.seq, head.place()], |row| row.get(0))? {
            return Ok(Some(lane));
        }
        // Its name or its group is damaged, so this reads all lanes.
        let sql = "SELECT lane FROM parked WHERE queue = ?1 AND task = ?2";
        self.conn.query_optional(sql, [self.queue.id, head.seq], |row| row.get(0))
    }
}
