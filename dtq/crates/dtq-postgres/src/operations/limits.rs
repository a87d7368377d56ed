//! The JSON of limits, as the tables `queues`, `limits` and `group_overrides` have it.

use std::collections::BTreeMap;

use dtq_core::build;
use dtq_core::store::override_text::{EVERY_TASK, Pause};
use dtq_core::store::{DeclaredLimits, QueueManifest, schedule_text};
use dtq_core::types::{
    DeclaredQueueLimits, GroupLimits, GroupOverride, HeldGroup, Limit, LimitChanges, PausedGroup, QueueLimits,
    QueueStats, QueuedGroup, Rate, TaskId, TaskLimit, Timestamp,
};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use super::telemetry::Counts;
use crate::json::{Time, object};

fn rate_json(rate: Rate) -> Value {
    let [starts, seconds, burst] = rate.parts();
    object! { "starts": starts, "seconds": seconds, "burst": burst }
}

pub(super) fn manifest_json(manifest: &QueueManifest) -> Value {
    let of_queue = |limits: DeclaredQueueLimits| {
        object! { "max_depth": limits.max_depth, "concurrency": limits.concurrency, "rate": limits.rate.map(rate_json) }
    };
    let of_task = |limits: &DeclaredLimits| {
        object! {
            "concurrency": limits.concurrency,
            "rate": limits.rate.map(rate_json),
            "has_groups": limits.groups.map(|_| true),
            "group_concurrency": limits.groups.and_then(|groups| groups.concurrency),
            "group_rate": limits.groups.and_then(|groups| groups.rate).map(rate_json),
            "batch_size": limits.batch_size,
        }
    };
    let tasks: Value = manifest.limits.iter().map(|(name, limits)| (name, of_task(limits))).collect();
    let schedules: Value = manifest
        .schedules
        .iter()
        .map(|spec| object! { "name": spec.id.name(), "spec": schedule_text::write(spec) })
        .collect();
    object! { "queue": manifest.queue_limits.map(of_queue), "tasks": tasks, "schedules": schedules }
}

/// Returns the patches that overrides.sql describes.
pub(super) fn patches(changes: &LimitChanges, is_for_group: bool) -> Value {
    fn entry<T: Copy>(name: &str, limit: Option<Limit<T>>, to_json: fn(T) -> Value) -> (String, Value) {
        let value = match limit {
            Some(Limit::AtMost(bound)) => to_json(bound),
            Some(Limit::Unlimited) => Value::Null,
            None => "declared".into(),
        };
        (name.to_owned(), value)
    }
    let mut concurrency =
        Map::from_iter(changes.overrides().tasks.iter().map(|(name, &limit)| entry(name, limit, Value::from)));
    let mut rates =
        Map::from_iter(changes.overrides().rates.iter().map(|(name, &limit)| entry(name, limit, rate_json)));
    let mut queue = Map::new();
    if is_for_group {
        concurrency.extend(changes.overrides().concurrency.map(|limit| entry(EVERY_TASK, limit, Value::from)));
        rates.extend(changes.overrides().rate.map(|limit| entry(EVERY_TASK, limit, rate_json)));
    } else {
        queue.extend(changes.overrides().depth.map(|limit| entry("max_depth", limit, Value::from)));
        queue.extend(changes.overrides().concurrency.map(|limit| entry("concurrency", limit, Value::from)));
        queue.extend(changes.overrides().rate.map(|limit| entry("rate", limit, rate_json)));
    }
    object! { "queue": queue, "concurrency": concurrency, "rates": rates }
}

#[derive(Deserialize)]
struct StoredRate {
    starts: u32,
    seconds: u32,
    burst: u32,
}

impl From<StoredRate> for Rate {
    fn from(StoredRate { starts, seconds, burst }: StoredRate) -> Self {
        Self::of_parts([starts, seconds, burst])
    }
}

/// The limits of a queue or a task name.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Limits {
    max_depth: Option<u32>,
    concurrency: Option<u32>,
    rate: Option<StoredRate>,
    has_groups: bool,
    group_concurrency: Option<u32>,
    group_rate: Option<StoredRate>,
}

/// An operator's limits for a task name. A missing field has no override.
#[derive(Deserialize)]
struct Overrides {
    #[serde(default, deserialize_with = "read_override::<_, u32, _>")]
    concurrency: Option<Limit>,
    #[serde(default, deserialize_with = "read_override::<_, StoredRate, _>")]
    rate: Option<Limit<Rate>>,
}

/// Reads a field that is present. `null` lifts the limit.
fn read_override<'de, D, Stored, T>(field: D) -> Result<Option<Limit<T>>, D::Error>
where
    D: Deserializer<'de>,
    Stored: Deserialize<'de> + Into<T>,
{
    let bound = Option::<Stored>::deserialize(field)?;
    Ok(Some(limit(bound)))
}

fn limit<T>(bound: Option<impl Into<T>>) -> Limit<T> {
    bound.map_or(Limit::Unlimited, |bound| Limit::AtMost(bound.into()))
}

#[derive(Deserialize)]
pub(super) struct StoredOverride {
    group_name: String,
    pause: Option<Pause>,
    concurrency: BTreeMap<String, Option<u32>>,
    rates: BTreeMap<String, Option<StoredRate>>,
}

impl From<StoredOverride> for GroupOverride {
    fn from(mut stored: StoredOverride) -> Self {
        build!(Self {
            group: stored.group_name,
            paused: stored.pause.map(Pause::into_info),
            concurrency: stored.concurrency.remove(EVERY_TASK).map(limit),
            rate: stored.rates.remove(EVERY_TASK).map(limit),
            task_concurrency: stored.concurrency.into_iter().map(|(name, bound)| (name, limit(bound))).collect(),
            task_rates: stored.rates.into_iter().map(|(name, bound)| (name, limit(bound))).collect(),
        })
    }
}

/// The result of `describe_name`.
#[derive(Deserialize)]
struct NameDescription {
    name: String,
    declared: Limits,
    overrides: Overrides,
    cooldown_until: Option<Time>,
    running: u64,
    throttled: u64,
    queued_groups: u64,
    busiest_groups: Vec<BusyGroup>,
}

#[derive(Deserialize)]
struct BusyGroup {
    group: String,
    queued: u64,
    cooldown_until: Option<Time>,
}

impl From<NameDescription> for TaskLimit {
    fn from(name: NameDescription) -> Self {
        let declared = name.declared;
        let groups = GroupLimits::new(declared.group_concurrency, declared.group_rate.map(Rate::from));
        let busy = |BusyGroup { group, queued, cooldown_until }| {
            build!(QueuedGroup { group, queued, rate_limited_until: cooldown_until.map(Timestamp::from) })
        };
        build!(Self {
            task: name.name,
            declared_concurrency: declared.concurrency,
            concurrency_override: name.overrides.concurrency,
            declared_rate: declared.rate.map(Rate::from),
            rate_override: name.overrides.rate,
            groups: if declared.has_groups || name.queued_groups > 0 { Some(groups) } else { None },
            queued_groups: name.queued_groups,
            busiest_groups: name.busiest_groups.into_iter().map(busy).collect(),
            rate_limited_until: name.cooldown_until.map(Timestamp::from),
            running: name.running,
            throttled: name.throttled,
        })
    }
}

/// The result of `describe_limits`.
#[derive(Deserialize)]
pub(super) struct QueueDescription {
    pause: Option<Pause>,
    declared: Limits,
    effective: Limits,
    counts: Counts,
    tasks: Vec<NameDescription>,
    overridden_group_count: u64,
    paused_group_count: u64,
    paused_groups: Vec<GroupPause>,
    held_group_count: u64,
    held_groups: Vec<Hold>,
}

#[derive(Deserialize)]
struct GroupPause {
    group: String,
    pause: Pause,
    queued: u64,
}

#[derive(Deserialize)]
struct Hold {
    id: TaskId,
    name: String,
    group: String,
    since: Time,
    waiting: u64,
}

impl From<QueueDescription> for QueueLimits {
    fn from(queue: QueueDescription) -> Self {
        let stats = QueueStats::from(queue.counts);
        let Limits { max_depth, concurrency, rate, .. } = queue.declared;
        let paused =
            |GroupPause { group, pause, queued }| build!(PausedGroup { group, pause: pause.into_info(), queued });
        let held = |Hold { id, name, group, since, waiting }| {
            build!(HeldGroup { task: name, group, dead_letter: id, since: since.into(), waiting })
        };
        build!(Self {
            paused: queue.pause.map(Pause::into_info),
            max_depth: queue.effective.max_depth,
            depth: stats.backlog(),
            concurrency: queue.effective.concurrency,
            rate: queue.effective.rate.map(Rate::from),
            declared: build!(DeclaredQueueLimits { max_depth, concurrency, rate: rate.map(Rate::from) }),
            running: stats.running,
            tasks: queue.tasks.into_iter().map(TaskLimit::from).collect(),
            held_group_count: queue.held_group_count,
            held_groups: queue.held_groups.into_iter().map(held).collect(),
            overridden_group_count: queue.overridden_group_count,
            paused_group_count: queue.paused_group_count,
            paused_groups: queue.paused_groups.into_iter().map(paused).collect(),
        })
    }
}
