//! The configured limits of task names, in the table `limits`. Those of the whole queue are in its row.
//!
//! `queue_states.by_name` is set while the queue has group limits, or any name has a limit, a cooldown or parked tasks.
//! Otherwise claims do not read this table.

use std::sync::LazyLock;

use dtq_core::types::{GroupLimits, Priority, Rate, Timestamp};
use rusqlite::{ToSql, params};

use super::{group_scope, lane};
use crate::database::columns::position_in;
use crate::database::connection::Connection;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::limit_format::{effective_limit, groups_at, rate_at};
use crate::transaction::QueueTxn;

/// The effective limits of one task name.
#[derive(Default)]
pub(super) struct Rules {
    pub(super) name: String,
    pub(super) concurrency: Option<u32>,
    pub(super) rate: Option<Rate>,
    pub(super) cooldown_until: Timestamp,
    /// The limits that the task declares for each group.
    pub(super) groups: Option<GroupLimits>,
    /// The group limits of the queue. They replace `groups`.
    pub(super) shared: Option<GroupLimits>,
    pub(super) batch_size: Option<u32>,
    /// A bit for each priority at which it may have groups with parked tasks.
    pub(super) priorities: i64,
}

/// Returns the position of a column in `Rules::COLUMNS`.
macro_rules! col {
    ($name:literal) => {
        const { position_in(Rules::COLUMNS, $name) }
    };
}

impl Rules {
    pub(super) const COLUMNS: &str = "name, declared, setting, coalesce(rate, declared_rate) AS effective_rate,
        cooldown_until, groups, batch_size, priorities";

    /// The number of [`Self::COLUMNS`].
    pub(super) const COLUMN_COUNT: usize = col!("priorities") + 1;

    pub(super) fn read(row: &Row<'_>, shared: Option<GroupLimits>) -> JobResult<Self> {
        Ok(Self {
            name: row.get(col!("name"))?,
            concurrency: effective_limit(row.get(col!("declared"))?, row.get(col!("setting"))?),
            rate: rate_at(row, col!("effective_rate"))?,
            cooldown_until: Timestamp::from_millis(row.get(col!("cooldown_until"))?),
            groups: groups_at(row, col!("groups"))?,
            shared,
            batch_size: row.get(col!("batch_size"))?,
            priorities: row.get(col!("priorities"))?,
        })
    }

    pub(super) fn load(conn: &Connection, queue: i64, name: &str, shared: Option<GroupLimits>) -> JobResult<Self> {
        static SQL: LazyLock<String> =
            LazyLock::new(|| format!("SELECT {} FROM limits WHERE queue = ?1 AND name = ?2", Rules::COLUMNS));
        let found = conn.query_optional(&SQL, params![queue, name], |row| Self::read(row, shared))?;
        Ok(found.unwrap_or_else(|| Self::none(name, shared)))
    }

    /// Returns the rules of a name that has no row.
    pub(super) fn none(name: &str, shared: Option<GroupLimits>) -> Self {
        Self { name: name.to_owned(), shared, ..Self::default() }
    }

    /// Returns the declared limits of each group.
    pub(super) fn group_limits(&self) -> GroupLimits {
        self.shared.or(self.groups).unwrap_or_default()
    }

    pub(super) fn scope(&self) -> &str {
        group_scope(self.shared, &self.name)
    }

    /// Returns the lane in which the permits and the starts of a group are counted.
    pub(super) fn counted_in(&self, group: &str) -> String {
        lane(self.scope(), group)
    }

    /// Returns true if the name itself is restricted. The limits of its groups do not count.
    pub(super) fn has_limit_or_cooldown(&self, now: Timestamp) -> bool {
        self.concurrency.is_some() || self.rate.is_some() || self.cooldown_until > now
    }

    pub(super) fn has_priority(&self, priority: Priority) -> bool {
        self.priorities & 1 << priority.level() != 0
    }
}

/// Returns the priorities whose bits are set, highest first.
pub(super) fn priorities(bits: i64) -> Vec<Priority> {
    let levels = (0..=Priority::HIGHEST.level()).rev().filter(|level| bits & 1 << level != 0);
    levels.filter_map(|level| Priority::new(level).ok()).collect()
}

impl QueueTxn<'_> {
    /// Returns true if a column of a task name's limits has this value.
    fn column_equals(&self, name: &str, column: &str, value: &dyn ToSql) -> JobResult<bool> {
        let sql = format!("SELECT ?3 IS (SELECT {column} FROM limits WHERE queue = ?1 AND name = ?2)");
        self.conn.query_one(&sql, params![self.queue.id, name, value], |row| row.get(0))
    }

    /// Sets a column of a task name's limits. Returns false if the value is unchanged.
    pub(crate) fn set_limit(&self, name: &str, column: &str, value: &dyn ToSql) -> JobResult<bool> {
        if self.column_equals(name, column, value)? {
            return Ok(false);
        }
        let sql = format!(
            "INSERT INTO limits (queue, name, {column}) VALUES (?1, ?2, ?3)
             ON CONFLICT (queue, name) DO UPDATE SET {column} = excluded.{column}"
        );
        self.conn.execute(&sql, params![self.queue.id, name, value])?;
        Ok(true)
    }

    pub(super) fn rules(&self, name: &str) -> JobResult<Rules> {
        Rules::load(self.conn, self.queue.id, name, self.queue.group_limits)
    }

    /// Returns true if a task name has a row.
    pub(crate) fn has_name(&self, name: &str) -> JobResult<bool> {
        self.conn.exists("SELECT 1 FROM limits WHERE queue = ?1 AND name = ?2", params![self.queue.id, name])
    }

    /// Returns the rules of the names that may have groups with parked tasks.
    pub(super) fn rules_with_groups(&self) -> JobResult<Vec<Rules>> {
        let sql = format!("SELECT {} FROM limits WHERE queue = ?1 AND priorities <> 0", Rules::COLUMNS);
        self.conn.query_all(&sql, [self.queue.id], |row| Rules::read(row, self.queue.group_limits))
    }

    /// Computes `by_name` again after limits have changed, and notifies the workers, because parked tasks may start
    /// now.
    pub(crate) fn limits_changed(&mut self) -> JobResult<()> {
        self.queue.wakes.all();
        self.delete_unused_limits()?;
        // An override of -1 lifts the declared limit.
        let sql = "SELECT EXISTS (SELECT 1 FROM limits WHERE queue = ?1
                               AND (coalesce(setting, declared, -1) >= 0 OR coalesce(rate, declared_rate, '-1') <> '-1'
                                    OR cooldown_until > ?2 OR groups IS NOT NULL OR priorities <> 0))
                       OR EXISTS (SELECT 1 FROM parked WHERE queue = ?1)";
        let by_name: bool = self.conn.query_one(sql, [self.queue.id, self.now.as_millis()], |row| row.get(0))?;
        self.queue.state.by_name = by_name || self.queue.group_limits.is_some();
        Ok(())
    }

    /// Clears `by_name`, once no task name has a limit, a cooldown or parked tasks.
    pub(crate) fn end_limits(&mut self) -> JobResult<()> {
        self.delete_unused_limits()?;
        self.queue.state.by_name = false;
        Ok(())
    }

    /// Deletes the rows of names without limits, cooldowns and parked tasks. Recent starts keep a row, because they
    /// count if the name gets a rate again.
    fn delete_unused_limits(&self) -> JobResult<()> {
        // `tat` is in microseconds, see `rate.rs`.
        let sql = "DELETE FROM limits WHERE queue = ?1 AND coalesce(declared, setting) IS NULL
                   AND coalesce(declared_rate, rate, groups) IS NULL AND cooldown_until <= ?2 AND tat <= ?2 * 1000
                   AND priorities = 0 AND NOT EXISTS (SELECT 1 FROM parked WHERE queue = ?1 AND lane = limits.name)";
        self.conn.execute(sql, [self.queue.id, self.now.as_millis()])
    }
}
