//! Concurrency limits of task names and groups. Permits are not stored: a claim counts the running tasks of each lane, so
//! the counts cannot drift.

use std::collections::HashMap;

use dtq_core::types::Status;
use rusqlite::Connection;

use super::lane;
use crate::errors::JobResult;
use crate::task_format::{TaskFlags, optional_text_at, status_code, text_at};

/// The number of running tasks in each lane of a queue. A task with a group also counts for its name.
#[derive(Default)]
pub(crate) struct Permits(HashMap<String, u64>);

impl Permits {
    /// Counts the permits in use. This reads every running task of the queue.
    pub(crate) fn count(conn: &Connection, queue: i64) -> JobResult<Self> {
        let sql = "SELECT name, grp, count(*) FROM tasks WHERE queue = ?1 AND status = ?2 AND flags & ?3 = 0 GROUP BY name, grp";
        let mut select = conn.prepare_cached(sql)?;
        let mut rows = select.query([queue, status_code(Status::Running), TaskFlags::RESUMING])?;

        let mut permits = Self::default();
        while let Some(row) = rows.next()? {
            let name = text_at(row, 0)?;
            let group = optional_text_at(row, 1)?;
            permits.acquire(&name, group.as_deref(), row.get::<_, i64>(2)?.unsigned_abs());
        }
        Ok(permits)
    }

    /// Returns the number of running tasks in a lane.
    pub(crate) fn in_use(&self, lane: &str) -> u64 {
        self.0.get(lane).copied().unwrap_or(0)
    }

    /// Returns true if a lane with this concurrency limit has a free permit.
    pub(super) fn is_available(&self, lane: &str, limit: Option<u32>) -> bool {
        limit.is_none_or(|limit| self.in_use(lane) < u64::from(limit))
    }

    /// Counts further running tasks.
    pub(super) fn acquire(&mut self, name: &str, group: Option<&str>, count: u64) {
        *self.0.entry(name.to_owned()).or_default() += count;
        if let Some(group) = group {
            *self.0.entry(lane(name, group)).or_default() += count;
        }
    }
}
