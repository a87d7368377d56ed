//! The limits of a whole queue. Workers declare them, and an operator can override each.

use dtq_core::build;
use dtq_core::types::{DeclaredQueueLimits, GroupLimits, Limit, LimitChanges, Rate};
use rusqlite::params;

use crate::database::connection::Connection;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::limit_format::{rate_at, read_rate};
use crate::transaction::QueueTxn;
use crate::transaction::queue_row::Queue;

/// The origin of one limit.
#[derive(Default, PartialEq)]
struct Origin {
    declared: Option<String>,
    is_overridden: bool,
}

fn origin(conn: &Connection, queue: i64, column: &str) -> JobResult<Origin> {
    let sql = "SELECT declared, overridden FROM queue_limits WHERE queue = ?1 AND name = ?2";
    let read = |row: &Row<'_>| Ok(Origin { declared: row.get(0)?, is_overridden: row.get(1)? });
    Ok(conn.query_optional(sql, params![queue, column], read)?.unwrap_or_default())
}

pub(super) fn declared(conn: &Connection, queue: &Queue) -> JobResult<DeclaredQueueLimits> {
    Ok(build!(DeclaredQueueLimits {
        max_depth: origin(conn, queue.id, "max_depth")?.declared.and_then(|text| text.parse().ok()),
        concurrency: origin(conn, queue.id, "concurrency")?.declared.and_then(|text| text.parse().ok()),
        rate: origin(conn, queue.id, "rate")?.declared.as_deref().and_then(read_rate),
        groups: queue.group_limits.unwrap_or_default(),
    }))
}

impl QueueTxn<'_> {
    /// Stores the limits that a worker declares. Returns true if any has changed.
    pub(super) fn declare_queue_limits(&mut self, limits: &DeclaredQueueLimits) -> JobResult<bool> {
        let mut changed = false;
        for (column, declared) in [
            ("max_depth", limits.max_depth.map(|max| max.to_string())),
            ("concurrency", limits.concurrency.map(|max| max.to_string())),
            ("rate", limits.rate.map(Rate::write)),
        ] {
            let old = origin(self.conn, self.queue.id, column)?;
            if !old.is_overridden {
                changed |= self.set_column(column, declared.as_deref())?;
            }
            changed |= self.set_origin(column, &old, &Origin { declared, ..old })?;
        }
        Ok(changed | self.declare_group_limits(limits.groups)?)
    }

    /// Returns true if the limits have changed. An operator can override them only for single groups.
    fn declare_group_limits(&mut self, limits: GroupLimits) -> JobResult<bool> {
        let limits = if limits.has_any() { Some(limits) } else { None };
        if limits == self.queue.group_limits {
            return Ok(false);
        }
        let sql = "UPDATE queues SET group_limits = ?2 WHERE id = ?1";
        self.conn.execute(sql, params![self.queue.id, limits.map(GroupLimits::write)])?;
        self.queue.group_limits = limits;
        self.begin_rescoring()?;
        Ok(true)
    }

    /// Applies the changes of an operator. Returns true if any limit has changed.
    pub(super) fn override_queue_limits(&mut self, changes: &LimitChanges) -> JobResult<bool> {
        Ok(self.override_limit("max_depth", changes.overrides().depth, |max| max.to_string())?
            | self.override_limit("concurrency", changes.overrides().concurrency, |max| max.to_string())?
            | self.override_limit("rate", changes.overrides().rate, Rate::write)?)
    }

    /// `change` is a field of [`LimitChanges`]: `None` changes nothing, and `Some(None)` restores the declared limit.
    fn override_limit<T: Copy>(
        &mut self,
        column: &str,
        change: Option<Option<Limit<T>>>,
        write: fn(T) -> String,
    ) -> JobResult<bool> {
        let Some(limit) = change else { return Ok(false) };
        let old = origin(self.conn, self.queue.id, column)?;
        let value = match limit {
            Some(limit) => limit.bound().map(write),
            None => old.declared.clone(),
        };
        // Removing a limit must not override one that is declared later.
        let is_overridden = limit.is_some() && (value.is_some() || old.declared.is_some());
        let new = Origin { declared: old.declared.clone(), is_overridden };
        Ok(self.set_column(column, value.as_deref())? | self.set_origin(column, &old, &new)?)
    }

    fn set_origin(&self, column: &str, old: &Origin, new: &Origin) -> JobResult<bool> {
        let sql = "INSERT INTO queue_limits (queue, name, declared, overridden) VALUES (?1, ?2, ?3, ?4)
                   ON CONFLICT (queue, name) DO UPDATE SET declared = ?3, overridden = ?4";
        if new == old {
            return Ok(false);
        }
        Ok(self.conn.count_changes(sql, params![self.queue.id, column, new.declared, new.is_overridden])? > 0)
    }

    /// Sets the effective limit. Returns true if it has changed.
    fn set_column(&mut self, column: &str, value: Option<&str>) -> JobResult<bool> {
        let new = if column == "rate" { "?2" } else { "CAST(?2 AS INTEGER)" };
        let sql = format!(
            "UPDATE queues SET {column} = {new} WHERE id = ?1 AND {column} IS NOT {new}
             RETURNING max_depth, concurrency, rate"
        );
        let read = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?, rate_at(row, 2)?));
        let Some(limits) = self.conn.query_optional(&sql, params![self.queue.id, value], read)? else {
            return Ok(false);
        };
        (self.queue.max_depth, self.queue.concurrency, self.queue.rate) = limits;
        Ok(true)
    }
}
