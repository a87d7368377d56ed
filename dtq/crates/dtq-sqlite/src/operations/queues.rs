//! `change_queue`, `limits`: pauses and limits queues.

use dtq_core::build;
use dtq_core::store::{QueueChange, QueueRequest};
use dtq_core::types::{
    Actor, AuditAction, GroupLimits, Limit, LimitChanges, PauseInfo, QueueLimits, QueueName, QueuedGroup, Rate,
    TaskLimit, Timestamp,
};
use rusqlite::params;

use super::{order, queue_limits};
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::limit_format::{UNLIMITED, effective_limit, groups_at, manual_limit, rate_at, read_rate};
use crate::limits::eligible::TaskLimits;
use crate::limits::{group_scope, overrides};
use crate::task_format::sql_int;
use crate::transaction::queue_row::Queue;
use crate::transaction::{QueueTxn, Txn, View};

/// Applies a manual change. Returns false if the queue is already in that state.
pub(super) fn change(txn: &mut Txn<'_>, request: &QueueRequest) -> JobResult<bool> {
    let mut queue_txn = txn.queue_or_create(&request.queue)?;
    let has_changed = match (&request.group, &request.change) {
        (Some(group), change) => queue_txn.override_group(group, change, &request.actor)?,
        (None, QueueChange::Paused(pause)) => set_paused(&mut queue_txn, &request.actor, *pause)?,
        (None, QueueChange::Limits(changes)) => set_limits(&mut queue_txn, changes)?,
    };
    if has_changed {
        let action = match request.change {
            QueueChange::Paused(true) => AuditAction::Pause,
            QueueChange::Paused(false) => AuditAction::Resume,
            QueueChange::Limits(_) => AuditAction::SetLimits,
        };
        queue_txn.audit(action, &request.description(), 0, &request.actor)?;
    }
    Ok(has_changed)
}

fn set_paused(txn: &mut QueueTxn<'_>, actor: &Actor, pause: bool) -> JobResult<bool> {
    let mut had_cooldown = false;
    if !pause {
        had_cooldown |= txn.end_name_cooldowns()?;
        had_cooldown |= txn.end_group_cooldowns()? > 0;
    }
    if txn.queue.paused == pause && !had_cooldown {
        return Ok(false);
    }

    let since = if pause { Some(txn.now.as_millis()) } else { None };
    let (name, reason) = if pause { (actor.name.as_str(), actor.reason.as_str()) } else { ("", "") };
    let sql = "UPDATE queues SET paused_at = ?2, paused_by = ?3, paused_reason = ?4 WHERE id = ?1";
    txn.conn.execute(sql, params![txn.queue.id, since, name, reason])?;
    txn.queue.paused = pause;
    if !pause {
        txn.queue.wakes.all();
    }
    Ok(true)
}

fn set_limits(txn: &mut QueueTxn<'_>, changes: &LimitChanges) -> JobResult<bool> {
    let mut changed = txn.override_queue_limits(changes)?;
    for (name, limit) in &changes.overrides().tasks {
        let setting = limit.map(|limit| limit.bound().map_or(UNLIMITED, i64::from));
        changed |= txn.set_limit(name, "setting", &setting)?;
    }
    for (name, rate) in &changes.overrides().rates {
        let rate = rate.map(|rate| rate.bound().map_or_else(|| UNLIMITED.to_string(), Rate::write));
        changed |= txn.set_limit(name, "rate", &rate)?;
    }
    if changed {
        txn.limits_changed()?;
    }
    Ok(changed)
}

/// Returns the limits of a queue and whether it is paused.
pub(super) fn limits(view: &View<'_>, queue: &QueueName) -> JobResult<QueueLimits> {
    let Some(row) = Queue::load(view.conn, queue)? else { return Ok(QueueLimits::default()) };
    let sql = "SELECT paused_at, paused_by, paused_reason FROM queues WHERE id = ?1 AND paused_at IS NOT NULL";
    let read_pause = |row: &Row<'_>| {
        let actor = Actor::new(row.get::<String>("paused_by")?, row.get::<String>("paused_reason")?);
        Ok(build!(PauseInfo { since: Timestamp::from_millis(row.get("paused_at")?), actor }))
    };
    let mut limits = build!(QueueLimits {
        paused: view.conn.query_optional(sql, [row.id], read_pause)?,
        max_depth: row.max_depth,
        concurrency: row.concurrency,
        rate: row.rate,
        depth: row.depth(),
        running: row.state.counts.running,
        declared: queue_limits::declared(view.conn, &row)?,
        tasks: tasks(view, &row, &TaskLimits::load(view.conn, view.now, &row)?)?,
        ..QueueLimits::default()
    });
    overrides::summarize(view.conn, row.id, &mut limits)?;
    (limits.held_group_count, limits.held_groups) = order::held_groups(view.conn, row.id, queue)?;
    Ok(limits)
}

fn tasks(view: &View<'_>, queue: &Queue, in_use: &TaskLimits) -> JobResult<Vec<TaskLimit>> {
    let sql = "SELECT name, declared, setting, declared_rate, rate,
                      (SELECT count(*) FROM parked WHERE queue = limits.queue AND lane = limits.name) AS parked_count,
                      cooldown_until, groups, priorities <> 0 AS has_parked_groups
               FROM limits WHERE queue = ?1 ORDER BY name";
    let read = |row: &Row<'_>| {
        let task: String = row.get("name")?;
        let declared = row.get("declared")?;
        let setting = row.get("setting")?;

        let has_concurrency_limit = effective_limit(declared, setting).is_some();
        let parked = row.get("parked_count")?;
        let (running, throttled) = in_use.running_and_throttled(&task, parked);
        let rate_override =
            row.get::<Option<String>>("rate")?.map(|text| read_rate(&text).map_or(Limit::Unlimited, Limit::AtMost));
        let declared_rate = rate_at(row, "declared_rate")?;
        let concurrency_override = manual_limit(setting);
        let cooldown_until = Some(Timestamp::from_millis(row.get("cooldown_until")?)).filter(|time| *time > view.now);
        let mut groups = groups_at(row, "groups")?;
        if groups.is_none() && row.get::<bool>("has_parked_groups")? {
            groups = Some(GroupLimits::default());
        }
        let (queued_groups, busiest_groups) =
            if groups.is_some() { queued_groups(view, queue, &task)? } else { Default::default() };
        // A name keeps its row for a while after a worker has skipped it.
        let is_configured = has_concurrency_limit
            || concurrency_override.is_some()
            || declared_rate.is_some()
            || rate_override.is_some()
            || groups.is_some();
        if !is_configured && cooldown_until.is_none() && parked == 0 {
            return Ok(None);
        }
        Ok(Some(build!(TaskLimit {
            task,
            declared_concurrency: declared,
            concurrency_override,
            declared_rate,
            rate_override,
            groups,
            queued_groups,
            busiest_groups,
            rate_limited_until: cooldown_until,
            running,
            throttled,
        })))
    };
    Ok(view.conn.query_all(sql, [queue.id], read)?.into_iter().flatten().collect())
}

/// Returns the number of groups with queued tasks, and those of them with the most.
fn queued_groups(view: &View<'_>, queue: &Queue, name: &str) -> JobResult<(u64, Vec<QueuedGroup>)> {
    const MAX_COUNTED: u32 = 100_000;
    let sql = "SELECT count(*) FROM (SELECT 1 FROM round_robin WHERE queue = ?1 AND name = ?2 LIMIT ?3)";
    let count = view.conn.query_one(sql, params![queue.id, name, MAX_COUNTED], |row| row.get(0))?;
    // A group has up to ten rows, one for each priority.
    let sql = "SELECT DISTINCT grp,
            (SELECT sum(parked) FROM round_robin WHERE queue = ?1 AND name = ?2 AND grp = largest.grp) AS total,
            coalesce((SELECT cooldown_until FROM group_cooldowns
                      WHERE queue = ?1 AND scope = ?4 AND grp = largest.grp), 0)
        FROM (SELECT grp FROM round_robin WHERE queue = ?1 AND name = ?2
              ORDER BY parked DESC, grp DESC LIMIT 10 * ?3) AS largest
        ORDER BY total DESC, grp DESC LIMIT ?3";
    let read = |row: &Row<'_>| {
        let cooldown_until = Some(Timestamp::from_millis(row.get(2)?)).filter(|time| *time > view.now);
        Ok(build!(QueuedGroup { group: row.get(0)?, queued: row.get(1)?, rate_limited_until: cooldown_until }))
    };
    let params = params![queue.id, name, sql_int(QueuedGroup::LISTED), group_scope(queue.group_limits, name)];
    Ok((count, view.conn.query_all(sql, params, read)?))
}
