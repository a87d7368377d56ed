//! Pauses and limits queues.

use std::collections::BTreeMap;

use dtq_core::store::{DeclaredLimits, LimitsDeclaration, LimitsRequest, PauseRequest, Result};
use dtq_core::types::{
    Actor, GroupLimits, HeldGroup, Limit, NonExhaustive, PauseInfo, QueueLimits, QueueName, QueuedGroup, Rate,
    TaskLimit, Timestamp,
};
use redis::Value;
use serde::Deserialize;

use super::enqueue::list_queue;
use super::inspect;
use crate::library::LIBRARY;
use crate::{RedisStore, reply, task_format};

pub(super) async fn pause(store: &RedisStore, request: &PauseRequest) -> Result<bool> {
    const OPERATION: &str = "pause";
    list_queue(store, &request.queue).await?;
    let mut call = LIBRARY.pause.call(&store.keys.root(&request.queue));
    call.arg(if request.pause { "pause" } else { "resume" }).arg(request.queue.as_str());
    call.arg(&request.actor.name).arg(&request.actor.reason);
    let answer = store.router.call(OPERATION, &LIBRARY.pause, &call).await?;
    Ok(matches!(answer, Value::Int(1)))
}

/// A changed limit: field, task name and value; see `lua/operations/set_limits.lua`.
type Change = (&'static str, String, String);

/// Formats a limit for the call; `None` removes it.
fn format_limit<T: Copy>(limit: Option<Limit<T>>, write: impl Fn(T) -> String) -> String {
    limit.map_or_else(String::new, |limit| limit.bound().map_or_else(|| "-1".to_owned(), write))
}

pub(super) async fn set_limits(store: &RedisStore, request: &LimitsRequest) -> Result<()> {
    list_queue(store, &request.queue).await?;
    let changes = &request.changes;
    let number = |number: u32| number.to_string();
    // An empty value removes the limit.
    let bound = |limit: Limit| limit.bound().map_or_else(String::new, number);
    let of_queue = [
        ("depth", changes.depth.map(bound)),
        ("concurrency", changes.concurrency.map(bound)),
        ("rate", changes.rate.map(|rate| rate.bound().map_or_else(String::new, Rate::write))),
    ];
    let of_queue = of_queue.into_iter().filter_map(|(field, value)| Some((field, String::new(), value?)));
    let of_tasks = changes.tasks.iter().map(|(task, limit)| ("set", task.clone(), format_limit(*limit, number)));
    let rates = changes.rates.iter().map(|(task, rate)| ("set_rate", task.clone(), format_limit(*rate, Rate::write)));
    let changes_of = of_queue.chain(of_tasks).chain(rates);
    change(store, &request.queue, Some((&changes.to_string(), &request.actor)), changes_of).await
}

pub(super) async fn declare_limits(store: &RedisStore, declaration: &LimitsDeclaration) -> Result<()> {
    let limits = declaration.tasks.iter().flat_map(|(task, DeclaredLimits { concurrency, rate, groups })| {
        let concurrency = concurrency.map_or_else(String::new, |limit| limit.to_string());
        let rate = rate.map_or_else(String::new, Rate::write);
        let groups = groups.map_or_else(String::new, GroupLimits::write);
        [
            ("declared", task.clone(), concurrency),
            ("declared_rate", task.clone(), rate),
            ("groups", task.clone(), groups),
        ]
    });
    change(store, &declaration.queue, None, limits).await
}

async fn change(
    store: &RedisStore,
    queue: &QueueName,
    audit: Option<(&str, &Actor)>,
    changes: impl Iterator<Item = Change>,
) -> Result<()> {
    let mut call = LIBRARY.set_limits.call(&store.keys.root(queue));
    match audit {
        Some((target, actor)) => call.arg(target).arg(&actor.name).arg(&actor.reason),
        None => call.arg("").arg("").arg(""),
    };
    for (field, task, value) in changes {
        call.arg(field).arg(task).arg(value);
    }
    store.router.call("set_limits", &LIBRARY.set_limits, &call).await.map(drop)
}

pub(super) async fn limits(store: &RedisStore, queue: &QueueName) -> Result<QueueLimits> {
    const OPERATION: &str = "limits";
    let mut call = LIBRARY.get_limits.call(&store.keys.root(queue));
    call.arg(QueuedGroup::LISTED);
    let answer = store.router.call(OPERATION, &LIBRARY.get_limits, &call).await?;
    let detail = || format!("the limits of {queue:?} cannot be read");
    let mut limits = read(queue, answer).ok_or_else(|| store.router.corrupt(OPERATION, detail()))?;
    let stats = inspect::stats(store, queue).await?;
    limits.depth = stats.backlog();
    limits.running = stats.running;
    Ok(limits)
}

/// The stored limits, see `lua/limits/config.lua`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredConfig {
    /// Time, actor and reason.
    paused: Option<(i64, String, String)>,
    depth: Option<u32>,
    concurrency: Option<u32>,
    rate: Option<[u32; 3]>,
    declared: BTreeMap<String, u32>,
    set: BTreeMap<String, i64>,
    declared_rate: BTreeMap<String, [u32; 3]>,
    /// The parts of a rate, or -1.
    set_rate: BTreeMap<String, serde_json::Value>,
    held: BTreeMap<String, i64>,
    groups: BTreeMap<String, [u32; 4]>,
}

fn read(queue: &QueueName, answer: Value) -> Option<QueueLimits> {
    let mut values = reply::list(answer)?.into_iter();
    let stored: StoredConfig = serde_json::from_slice(&reply::bytes(values.next()?)?).ok()?;
    let (held_group_count, held_groups) = held_groups(queue, reply::list(values.next()?)?)?;
    let mut limits = QueueLimits {
        held_group_count,
        held_groups,
        paused: stored.paused.map(|(since, actor, reason)| PauseInfo {
            since: Timestamp::from_millis(since),
            actor: Actor::new(actor, reason),
            _non_exhaustive: NonExhaustive,
        }),
        max_depth: stored.depth,
        concurrency: stored.concurrency,
        rate: stored.rate.map(Rate::of_parts),
        ..QueueLimits::default()
    };
    let count = |value: Option<Value>| u64::try_from(reply::int(&value?)?).ok();
    while let Some(task) = values.next() {
        let task = reply::text(task)?;
        limits.tasks.push(TaskLimit {
            declared_concurrency: stored.declared.get(&task).copied(),
            concurrency_override: stored
                .set
                .get(&task)
                .map(|&limit| u32::try_from(limit).map_or(Limit::Unlimited, Limit::AtMost)),
            declared_rate: stored.declared_rate.get(&task).copied().map(Rate::of_parts),
            rate_override: stored.set_rate.get(&task).map(|rate| {
                let parts = serde_json::from_value(rate.clone());
                parts.map_or(Limit::Unlimited, |parts| Limit::AtMost(Rate::of_parts(parts)))
            }),
            groups: stored.groups.get(&task).copied().map(GroupLimits::read),
            rate_limited_until: stored.held.get(&task).copied().map(Timestamp::from_millis),
            running: count(values.next())?,
            throttled: count(values.next())?,
            queued_groups: count(values.next())?,
            busiest_groups: groups(reply::list(values.next()?)?)?,
            task,
            _non_exhaustive: NonExhaustive,
        });
    }
    limits.tasks.sort_by(|a, b| a.task.cmp(&b.task));
    Some(limits)
}

/// Parses the list of `order.held_groups`.
fn held_groups(queue: &QueueName, values: Vec<Value>) -> Option<(u64, Vec<HeldGroup>)> {
    let mut values = values.into_iter();
    let count = u64::try_from(reply::int(&values.next()?)?).ok()?;
    let mut groups = Vec::new();
    while let Some(id) = values.next() {
        groups.push(HeldGroup {
            dead_letter: task_format::task_id(queue, &reply::text(id)?)?,
            since: Timestamp::from_millis(reply::int(&values.next()?)?),
            task: reply::lossy_text(values.next()?)?,
            group: reply::lossy_text(values.next()?)?,
            waiting: u64::try_from(reply::int(&values.next()?)?).ok()?,
            _non_exhaustive: NonExhaustive,
        });
    }
    Some((count, groups))
}

fn groups(values: Vec<Value>) -> Option<Vec<QueuedGroup>> {
    let mut values = values.into_iter();
    let mut groups = Vec::new();
    while let Some(group) = values.next() {
        let queued = u64::try_from(reply::int(&values.next()?)?).ok()?;
        let held_until = Some(reply::int(&values.next()?)?).filter(|time| *time > 0).map(Timestamp::from_millis);
        groups.push(QueuedGroup {
            group: reply::lossy_text(group)?,
            queued,
            rate_limited_until: held_until,
            _non_exhaustive: NonExhaustive,
        });
    }
    Some(groups)
}
