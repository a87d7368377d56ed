//! The JSON of limits: what workers declare, what operators change, and what applies.

use serde_json::{Value, json};

use super::Fields;
use crate::store::{DeclaredLimits, QueueManifest};
use crate::types::{
    Actor, DeclaredQueueLimits, GroupLimits, HeldGroup, Limit, LimitChanges, PauseInfo, PausedGroup, QueueLimits,
    QueuedGroup, Rate, TaskLimit,
};

/// The override that lifts a declared limit.
const UNLIMITED: i64 = -1;

pub(super) fn write_declared(manifest: &QueueManifest) -> Value {
    let of_queue = |limits: DeclaredQueueLimits| {
        let DeclaredQueueLimits { max_depth, concurrency, rate, groups } = limits;
        json!({
            "max_depth": max_depth,
            "concurrency": concurrency,
            "rate": rate.map(Rate::parts),
            "group_concurrency": groups.concurrency,
            "group_rate": groups.rate.map(Rate::parts),
        })
    };
    let of_task = |DeclaredLimits { concurrency, rate, groups, batch_size }: &DeclaredLimits| {
        json!({
            "concurrency": concurrency,
            "rate": rate.map(Rate::parts),
            "has_groups": groups.map(|_| true),
            "group_concurrency": groups.and_then(|groups| groups.concurrency),
            "group_rate": groups.and_then(|groups| groups.rate).map(Rate::parts),
            "batch_size": batch_size,
        })
    };
    json!({
        "queue": manifest.queue_limits.map(of_queue),
        "tasks": Value::from_iter(manifest.limits.iter().map(|(name, limits)| (name, of_task(limits)))),
        "has_limits": manifest.has_limits(),
    })
}

/// Each change has the `field` that it overrides, and a `task` unless it is for the whole queue or group. Without a
/// `value`, it removes the override.
pub(super) fn write_changes(changes: &LimitChanges) -> Vec<Value> {
    fn change<T: Copy>(field: &str, task: Option<&str>, limit: Option<Limit<T>>, write: fn(T) -> Value) -> Value {
        let value = limit.map(|limit| limit.bound().map_or(UNLIMITED.into(), write));
        json!({ "field": field, "task": task, "value": value })
    }
    let write_rate = |rate: Rate| json!(rate.parts());
    let all = changes.overrides();
    let mut list = Vec::from_iter(all.depth.map(|limit| change("max_depth", None, limit, Value::from)));
    list.extend(all.concurrency.map(|limit| change("concurrency", None, limit, Value::from)));
    list.extend(all.rate.map(|limit| change("rate", None, limit, write_rate)));
    list.extend(all.tasks.iter().map(|(task, &limit)| change("concurrency", Some(task), limit, Value::from)));
    list.extend(all.rates.iter().map(|(task, &limit)| change("rate", Some(task), limit, write_rate)));
    list
}

pub(super) fn read(fields: Fields<'_>) -> Option<QueueLimits> {
    // A count is missing if the queue does not exist, and may be negative if it was changed by hand.
    let count = |name| fields.get(name).unwrap_or(0);
    let declared = fields.field("declared");
    let mut tasks: Vec<_> = fields.list("tasks").map(read_task).collect::<Option<_>>()?;
    tasks.sort_by(|one, other| one.task.cmp(&other.task));
    Some(QueueLimits {
        paused: match fields.object("paused") {
            Some(pause) => Some(read_pause(pause)?),
            None => None,
        },
        max_depth: fields.get("max_depth"),
        concurrency: fields.get("concurrency"),
        rate: read_rate(fields, "rate"),
        declared: DeclaredQueueLimits {
            max_depth: declared.get("max_depth"),
            concurrency: declared.get("concurrency"),
            rate: read_rate(declared, "rate"),
            groups: GroupLimits::new(declared.get("group_concurrency"), read_rate(declared, "group_rate")),
        },
        depth: count("depth"),
        running: count("running"),
        held_group_count: count("held_group_count"),
        held_groups: fields.list("held_groups").map(read_held_group).collect::<Option<_>>()?,
        overridden_group_count: count("overridden_group_count"),
        paused_group_count: count("paused_group_count"),
        paused_groups: fields.list("paused_groups").filter_map(read_paused_group).collect(),
        tasks,
    })
}

fn read_rate(fields: Fields<'_>, name: &str) -> Option<Rate> {
    fields.get(name).map(Rate::of_parts)
}

fn read_task(fields: Fields<'_>) -> Option<TaskLimit> {
    let is_lifted = |name| fields.get(name) == Some(UNLIMITED);
    let concurrency = fields.get("concurrency_override").map(Limit::AtMost);
    let rate = read_rate(fields, "rate_override").map(Limit::AtMost);
    let mut busiest_groups: Vec<_> = fields.list("busiest_groups").map(read_queued_group).collect::<Option<_>>()?;
    busiest_groups.sort_by(|one, other| (other.queued, &other.group).cmp(&(one.queued, &one.group)));
    busiest_groups.truncate(QueuedGroup::LISTED as usize);
    Some(TaskLimit {
        task: fields.get("task")?,
        declared_concurrency: fields.get("declared_concurrency"),
        concurrency_override: if is_lifted("concurrency_override") { Some(Limit::Unlimited) } else { concurrency },
        declared_rate: read_rate(fields, "declared_rate"),
        rate_override: if is_lifted("rate_override") { Some(Limit::Unlimited) } else { rate },
        groups: fields.get("groups").map(GroupLimits::read),
        rate_limited_until: fields.time("rate_limited_until"),
        running: fields.get("running")?,
        throttled: fields.get("throttled")?,
        queued_groups: fields.get("queued_groups")?,
        busiest_groups,
    })
}

fn read_pause(fields: Fields<'_>) -> Option<PauseInfo> {
    Some(PauseInfo { since: fields.time("since")?, actor: Actor::new(fields.text("actor")?, fields.text("reason")?) })
}

fn read_paused_group(fields: Fields<'_>) -> Option<PausedGroup> {
    let pause = read_pause(fields.field("pause"))?;
    Some(PausedGroup { group: fields.get("group")?, pause, queued: fields.get("queued")? })
}

fn read_held_group(fields: Fields<'_>) -> Option<HeldGroup> {
    Some(HeldGroup {
        dead_letter: fields.get("dead_letter")?,
        since: fields.time("since")?,
        task: fields.get("task")?,
        group: fields.get("group")?,
        waiting: fields.get("waiting")?,
    })
}

fn read_queued_group(fields: Fields<'_>) -> Option<QueuedGroup> {
    let rate_limited_until = fields.time("rate_limited_until");
    Some(QueuedGroup { group: fields.get("group")?, queued: fields.get("queued")?, rate_limited_until })
}
