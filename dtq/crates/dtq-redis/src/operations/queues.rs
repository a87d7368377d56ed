//! Pauses and limits queues.

use dtq_core::build;
use dtq_core::store::{OverrideQuery, QueueChange, QueueRequest, Result, override_text};
use dtq_core::types::{
    Actor, DeclaredQueueLimits, GroupLimits, GroupOverride, HeldGroup, Limit, LimitChanges, PauseInfo, PausedGroup,
    QueueLimits, QueueName, QueuedGroup, Rate, TaskLimit,
};
use serde_json::{Value, json};

use super::enqueue::index_queue;
use crate::RedisStore;
use crate::library::LIBRARY;
use crate::protocol::{Fields, audit};

/// The stored override that lifts a declared limit, see `lua/limits/config.lua`.
const UNLIMITED: i64 = -1;

pub(super) async fn change(store: &RedisStore, request: &QueueRequest) -> Result<bool> {
    let QueueRequest { queue, group, change, actor } = request;
    index_queue(store, queue).await?;
    let call = match change {
        QueueChange::Paused(pause) => store.request(&LIBRARY.pause, queue).with(json!({ "pause": pause })),
        QueueChange::Limits(changes) => {
            store.request(&LIBRARY.set_limits, queue).with(json!({ "changes": limit_changes(changes) }))
        }
    };
    let call = call.with(json!({ "group": group, "audit": audit(&request.description(), actor) }));
    Ok(call.named("change_queue").send(&store.router).await?.fields().flag("has_changed"))
}

pub(super) async fn group_overrides(store: &RedisStore, query: &OverrideQuery) -> Result<Vec<GroupOverride>> {
    let fields = json!({ "from": query.from, "limit": query.limit });
    let reply = store.request(&LIBRARY.group_overrides, &query.queue).with(fields).send(&store.router).await?;
    let read = |found: Fields<'_>| Some(override_text::read(found.get("group")?, found.text("json")?));
    reply.read("the overrides of groups", |reply| reply.objects("overrides").map(read).collect())
}

/// Returns the changes for `lua/limit_changes.lua`.
fn limit_changes(changes: &LimitChanges) -> Vec<Value> {
    let count = |limit: Option<Limit>| limit.map(|limit| limit.bound().map_or(UNLIMITED, i64::from));
    let rate = |limit: Option<Limit<Rate>>| {
        limit.map(|limit| limit.bound().map_or(json!(UNLIMITED), |rate| json!(rate.parts())))
    };
    let mut list = Vec::new();
    if let Some(limit) = changes.overrides().depth {
        list.push(json!({ "field": "depth", "limit": count(limit) }));
    }
    if let Some(limit) = changes.overrides().concurrency {
        list.push(json!({ "field": "concurrency", "limit": count(limit) }));
    }
    if let Some(limit) = changes.overrides().rate {
        list.push(json!({ "field": "rate", "limit": rate(limit) }));
    }
    for (task, &limit) in &changes.overrides().tasks {
        list.push(json!({ "field": "concurrency_override", "task": task, "limit": count(limit) }));
    }
    for (task, &limit) in &changes.overrides().rates {
        list.push(json!({ "field": "rate_override", "task": task, "limit": rate(limit) }));
    }
    list
}

fn declared_limits(fields: Fields<'_>) -> DeclaredQueueLimits {
    build!(DeclaredQueueLimits {
        max_depth: fields.get("depth"),
        concurrency: fields.get("concurrency"),
        rate: fields.get("rate").map(Rate::of_parts),
    })
}

pub(super) async fn limits(store: &RedisStore, queue: &QueueName) -> Result<QueueLimits> {
    let request = store.request(&LIBRARY.limits, queue).with(json!({ "groups": QueuedGroup::LISTED }));
    request.send(&store.router).await?.read(format_args!("the limits of {queue:?}"), |reply| queue_limits(queue, reply))
}

fn queue_limits(queue: &QueueName, fields: Fields<'_>) -> Option<QueueLimits> {
    let mut tasks: Vec<_> = fields.objects("tasks").map(task_limit).collect::<Option<_>>()?;
    tasks.sort_by(|one, other| one.task.cmp(&other.task));
    Some(build!(QueueLimits {
        paused: match fields.object("paused") {
            Some(fields) => Some(pause(fields)?),
            None => None,
        },
        max_depth: fields.get("max_depth"),
        concurrency: fields.get("concurrency"),
        rate: fields.get("rate").map(Rate::of_parts),
        declared: fields.object("declared").map(declared_limits).unwrap_or_default(),
        // It is negative if a counter was changed by hand.
        depth: fields.get("depth").unwrap_or(0),
        running: fields.get("running")?,
        held_group_count: fields.get("held_group_count")?,
        held_groups: fields.objects("held_groups").map(|group| held_group(queue, group)).collect::<Option<_>>()?,
        overridden_group_count: fields.get("overridden_group_count")?,
        paused_group_count: fields.get("paused_group_count")?,
        paused_groups: fields.objects("paused_groups").filter_map(paused_group).collect(),
        tasks,
    }))
}

fn pause(fields: Fields<'_>) -> Option<PauseInfo> {
    let actor = Actor::new(fields.text("actor")?, fields.text("reason")?);
    Some(build!(PauseInfo { since: fields.time("since")?, actor }))
}

fn paused_group(fields: Fields<'_>) -> Option<PausedGroup> {
    Some(build!(PausedGroup {
        group: fields.get("group")?,
        pause: pause(fields.object("pause")?)?,
        queued: fields.get("queued")?,
    }))
}

fn task_limit(fields: Fields<'_>) -> Option<TaskLimit> {
    let is_lifted = |name| fields.get(name) == Some(UNLIMITED);
    let concurrency = fields.get("concurrency_override").map(Limit::AtMost);
    let rate = fields.get("rate_override").map(Rate::of_parts).map(Limit::AtMost);
    let mut busiest_groups: Vec<_> = fields.objects("busiest_groups").map(queued_group).collect::<Option<_>>()?;
    busiest_groups.sort_by(|one, other| (other.queued, &other.group).cmp(&(one.queued, &one.group)));
    busiest_groups.truncate(QueuedGroup::LISTED as usize);
    Some(build!(TaskLimit {
        task: fields.get("task")?,
        declared_concurrency: fields.get("declared_concurrency"),
        concurrency_override: if is_lifted("concurrency_override") { Some(Limit::Unlimited) } else { concurrency },
        declared_rate: fields.get("declared_rate").map(Rate::of_parts),
        rate_override: if is_lifted("rate_override") { Some(Limit::Unlimited) } else { rate },
        groups: fields.get("groups").map(GroupLimits::read),
        rate_limited_until: fields.time("rate_limited_until"),
        running: fields.get("running")?,
        throttled: fields.get("throttled")?,
        queued_groups: fields.get("queued_groups")?,
        busiest_groups,
    }))
}

fn held_group(queue: &QueueName, fields: Fields<'_>) -> Option<HeldGroup> {
    Some(build!(HeldGroup {
        dead_letter: fields.task_id(queue, "dead_letter")?,
        since: fields.time("since")?,
        task: fields.get("task")?,
        group: fields.get("group")?,
        waiting: fields.get("waiting")?,
    }))
}

fn queued_group(fields: Fields<'_>) -> Option<QueuedGroup> {
    Some(build!(QueuedGroup {
        group: fields.get("group")?,
        queued: fields.get("queued")?,
        rate_limited_until: fields.time("rate_limited_until"),
    }))
}
