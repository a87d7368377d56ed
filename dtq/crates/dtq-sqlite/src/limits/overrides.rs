//! What operators have set for single groups, in the table `group_overrides`.

use std::collections::BTreeMap;

use dtq_core::build;
use dtq_core::store::{OverrideQuery, QueueChange, override_text};
use dtq_core::types::{Actor, GroupOverride, PauseInfo, PausedGroup, QueueLimits, QueuedGroup};
use rusqlite::params;

use crate::database::connection::Connection;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::sql_int;
use crate::transaction::QueueTxn;

/// Reads the columns `grp` and `json`.
fn read(row: &Row<'_>) -> JobResult<GroupOverride> {
    Ok(override_text::read(row.get(0)?, &row.get::<String>(1)?))
}

/// Returns a page of the overrides of a queue.
pub(crate) fn page(conn: &Connection, query: &OverrideQuery) -> JobResult<Vec<GroupOverride>> {
    let sql = "SELECT grp, json FROM group_overrides
               WHERE queue = (SELECT id FROM queues WHERE name = ?1) AND grp >= ?2 ORDER BY grp LIMIT ?3";
    conn.query_all(sql, params![query.queue.as_str(), query.from, sql_int(query.limit)], read)
}

/// Adds the overrides of a queue's groups to its limits.
pub(crate) fn summarize(conn: &Connection, queue: i64, limits: &mut QueueLimits) -> JobResult<()> {
    let sql = "SELECT count(*), count(paused_at) FROM group_overrides WHERE queue = ?1";
    (limits.overridden_group_count, limits.paused_group_count) =
        conn.query_one(sql, [queue], |row| Ok((row.get(0)?, row.get(1)?)))?;
    if limits.paused_group_count == 0 {
        return Ok(());
    }

    let sql = "SELECT grp, json FROM group_overrides
               WHERE queue = ?1 AND paused_at IS NOT NULL ORDER BY paused_at, grp LIMIT ?2";
    let paused = conn.query_all(sql, params![queue, sql_int(QueuedGroup::LISTED)], read)?;
    let sql = "SELECT parked FROM round_robin
               WHERE queue = ?1 AND grp = ?2
                 AND name IN (SELECT name FROM limits WHERE queue = ?1 AND priorities <> 0)";
    for GroupOverride { group, paused, .. } in paused {
        let queued = conn.query_all(sql, params![queue, group], |row| row.get::<u64>(0))?.into_iter().sum();
        limits.paused_groups.extend(paused.map(|pause| build!(PausedGroup { group, pause, queued })));
    }
    Ok(())
}

fn apply<T: Copy>(limits: &mut BTreeMap<String, T>, changes: &BTreeMap<String, Option<T>>) {
    for (task, limit) in changes {
        match limit {
            Some(limit) => limits.insert(task.clone(), *limit),
            None => limits.remove(task),
        };
    }
}

impl QueueTxn<'_> {
    /// Applies a manual change to a group. Returns false if the group is already in that state.
    pub(crate) fn override_group(&mut self, group: &str, change: &QueueChange, actor: &Actor) -> JobResult<bool> {
        let none = build!(GroupOverride { group: group.to_owned(), ..GroupOverride::default() });
        let sql = "SELECT grp, json FROM group_overrides WHERE queue = ?1 AND grp = ?2";
        let stored = self.conn.query_optional(sql, params![self.queue.id, group], read)?;

        let mut own = stored.clone().unwrap_or_else(|| none.clone());
        let mut had_cooldown = false;
        match change {
            QueueChange::Paused(true) => {
                own.paused.get_or_insert(build!(PauseInfo { since: self.now, actor: actor.clone() }));
            }
            QueueChange::Paused(false) => {
                own.paused = None;
                had_cooldown = self.end_cooldowns_of_group(group)?;
            }
            QueueChange::Limits(changes) => {
                own.concurrency = changes.overrides().concurrency.unwrap_or(own.concurrency);
                own.rate = changes.overrides().rate.unwrap_or(own.rate);
                apply(&mut own.task_concurrency, &changes.overrides().tasks);
                apply(&mut own.task_rates, &changes.overrides().rates);
            }
        }
        let own = if own == none { None } else { Some(own) };
        if own == stored && !had_cooldown {
            return Ok(false);
        }

        self.conn
            .execute("DELETE FROM group_overrides WHERE queue = ?1 AND grp = ?2", params![self.queue.id, group])?;
        if let Some(own) = own {
            let sql = "INSERT INTO group_overrides (queue, grp, json, paused_at) VALUES (?1, ?2, ?3, ?4)";
            let paused_at = own.paused.as_ref().map(|pause| pause.since.as_millis());
            self.conn.execute(sql, params![self.queue.id, group, override_text::write(&own), paused_at])?;
        }
        self.rescore_group(group)?;
        self.queue.wakes.all();
        Ok(true)
    }
}
