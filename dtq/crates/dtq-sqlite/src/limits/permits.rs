//! Concurrency limits of task names and groups. Permits are not stored: a claim counts the running tasks of each lane,
//! so the counts cannot drift.

use std::collections::HashMap;

use dtq_core::types::Status;

use super::{group_scope, lane};
use crate::database::connection::Connection;
use crate::errors::JobResult;
use crate::task_format::{TaskFlags, status_code};
use crate::transaction::queue_row::Queue;

/// The number of running tasks in each lane of a queue. A task with a group also counts for its name.
#[derive(Default)]
pub(super) struct Permits(HashMap<String, u64>);

impl Permits {
    /// Counts the permits in use. This reads every running task of the queue.
    pub(super) fn count(conn: &Connection, queue: &Queue) -> JobResult<Self> {
        let sql = "SELECT name, grp, count(*) FROM tasks
                   WHERE queue = ?1 AND status = ?2 AND flags & ?3 = 0 GROUP BY name, grp";
        let params = [queue.id, status_code(Status::Running), TaskFlags::RESUMING.bits()];
        let lanes: Vec<(String, Option<String>, u64)> =
            conn.query_all(sql, params, |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;

        let mut permits = Self::default();
        for (name, group, count) in lanes {
            let of_group = group.map(|group| lane(group_scope(queue.group_limits, &name), &group));
            permits.acquire(&name, of_group, count);
        }
        Ok(permits)
    }

    /// Returns the number of running tasks in a lane.
    pub(super) fn in_use(&self, lane: &str) -> u64 {
        self.0.get(lane).copied().unwrap_or(0)
    }

    /// Returns the number of free permits of a lane with this concurrency limit.
    pub(super) fn free(&self, lane: &str, limit: Option<u32>) -> Option<u64> {
        limit.map(|limit| u64::from(limit).saturating_sub(self.in_use(lane)))
    }

    /// Returns true if a lane with this concurrency limit has a free permit.
    pub(super) fn is_available(&self, lane: &str, limit: Option<u32>) -> bool {
        self.free(lane, limit) != Some(0)
    }

    /// Returns how many lanes would have no free permit with this limit.
    pub(super) fn lanes_at(&self, limit: Option<u32>) -> usize {
        limit.map_or(0, |limit| self.0.values().filter(|&&count| count >= limit.into()).count())
    }

    /// Counts further running tasks for their name, and in the lane of their group.
    pub(super) fn acquire(&mut self, name: &str, of_group: Option<String>, count: u64) {
        *self.0.entry(name.to_owned()).or_default() += count;
        if let Some(lane) = of_group {
            *self.0.entry(lane).or_default() += count;
        }
    }
}
