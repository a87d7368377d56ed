//! Finds the ready tasks whose time to live ends. Any other task in the backlog is due at that time.
//!
//! The index `tasks_by_expiry` applies only to statements that repeat its text exactly.

use dtq_core::store::BATCH;
use dtq_core::types::{Status, Timestamp};
use rusqlite::params;

use super::queue_row::Queue;
use crate::database::connection::Connection;
use crate::errors::JobResult;
use crate::task_format::{Head, TaskFlags, head, sql_int, status_code};

/// [`Head::expires_at`] in SQL.
macro_rules! expires_at {
    () => {
        "coalesce(ttl_from, enqueued_at) + ttl_ms"
    };
}

/// The queued tasks of the queue `?1` with a time to live, except reclaimed tasks and started workflows. The bound on
/// `ttl_ms` prevents an overflow.
macro_rules! from_expiring {
    () => {
        " FROM tasks INDEXED BY tasks_by_expiry
          WHERE queue = ?1 AND ttl_ms < 99999999999999 AND status = 3 AND flags & 640 = 0"
    };
}

// SQLite would not match parameters to the partial index, so the statement has these two as literals.
const _: () = assert!(status_code(Status::Queued) == 3);
const _: () = assert!(TaskFlags::RECLAIMED.union(TaskFlags::STARTED).bits() == 640);

pub(crate) use {expires_at, from_expiring};

impl Queue {
    /// Returns when the next ready task expires.
    pub(super) fn first_expiry(&self, conn: &Connection) -> JobResult<Option<i64>> {
        if self.state.counts.queued == 0 {
            return Ok(None);
        }
        let sql = concat!("SELECT ", head!(), from_expiring!(), " ORDER BY ", expires_at!(), " LIMIT 1");
        let first = conn.query_optional(sql, [self.id], Head::read)?;
        Ok(first.and_then(|head| head.expires_at()).map(Timestamp::as_millis))
    }

    /// Returns up to [`BATCH`] ready tasks whose time to live has ended.
    pub(crate) fn expired_tasks(&self, conn: &Connection, now: Timestamp) -> JobResult<Vec<Head>> {
        if self.state.counts.queued == 0 {
            return Ok(Vec::new());
        }
        let sql = concat!(
            "SELECT ",
            head!(),
            from_expiring!(),
            " AND ",
            expires_at!(),
            " <= ?2 ORDER BY ",
            expires_at!(),
            ", seq LIMIT ?3"
        );
        conn.query_all(sql, params![self.id, now.as_millis(), sql_int(BATCH)], Head::read)
    }
}
