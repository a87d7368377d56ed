//! The stored form of a [`GroupOverride`]: a JSON object, which Postgres and Redis also use in their replies.
//!
//! Limits are stored by task name. A rate is `[starts, seconds, burst]`, and -1 means unlimited:
//!
//! ```text
//! {"paused":null,"concurrency":{"":2,"export":-1},"rate":{"charge":[100,60,1]}}
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::{Actor, GroupOverride, Limit, PauseInfo, Rate, Timestamp};

/// The name under which the limit of every task is stored.
const EVERY_TASK: &str = "";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    paused: Option<Pause>,
    concurrency: ByTask<u32>,
    rate: ByTask<[u32; 3]>,
}

/// The stored form of a [`PauseInfo`].
#[derive(Serialize, Deserialize)]
struct Pause {
    since: i64,
    actor: String,
    reason: String,
}

impl Pause {
    fn into_info(self) -> PauseInfo {
        PauseInfo { since: Timestamp::from_millis(self.since), actor: Actor::new(self.actor, self.reason) }
    }
}

type ByTask<T> = BTreeMap<String, StoredLimit<T>>;

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredLimit<T> {
    AtMost(T),
    /// Always -1.
    Unlimited(i8),
}

/// Encodes an override, without the name of its group.
pub fn write(own: &GroupOverride) -> String {
    let paused = own.paused.clone().map(|pause| Pause {
        since: pause.since.as_millis(),
        actor: pause.actor.name,
        reason: pause.actor.reason,
    });
    let concurrency = write_limits(own.concurrency, &own.task_concurrency, |max| max);
    let rate = write_limits(own.rate, &own.task_rates, Rate::parts);
    serde_json::json!(Stored { paused, concurrency, rate }).to_string()
}

/// Decodes the override of a group. A damaged text pauses the group until an operator resumes it, because it may have
/// been a pause.
pub fn read(group: String, text: &str) -> GroupOverride {
    let stored: Stored = serde_json::from_str(text).unwrap_or_else(|_| {
        let pause = Pause { since: 0, actor: "dtq".into(), reason: "its stored override is damaged".into() };
        Stored { paused: Some(pause), ..Stored::default() }
    });
    let mut task_concurrency = read_limits(stored.concurrency, |max| max);
    let mut task_rates = read_limits(stored.rate, Rate::of_parts);
    GroupOverride {
        group,
        paused: stored.paused.map(Pause::into_info),
        concurrency: task_concurrency.remove(EVERY_TASK),
        rate: task_rates.remove(EVERY_TASK),
        task_concurrency,
        task_rates,
    }
}

fn write_limits<T: Copy, S>(
    every: Option<Limit<T>>,
    single: &BTreeMap<String, Limit<T>>,
    write: fn(T) -> S,
) -> ByTask<S> {
    let mut all = single.clone();
    all.extend(every.map(|limit| (EVERY_TASK.to_owned(), limit)));
    let stored = |limit| match limit {
        Limit::AtMost(bound) => StoredLimit::AtMost(write(bound)),
        Limit::Unlimited => StoredLimit::Unlimited(-1),
    };
    all.into_iter().map(|(task, limit)| (task, stored(limit))).collect()
}

fn read_limits<T, S>(stored: ByTask<S>, read: fn(S) -> T) -> BTreeMap<String, Limit<T>> {
    let limit = |stored| match stored {
        StoredLimit::AtMost(bound) => Limit::AtMost(read(bound)),
        StoredLimit::Unlimited(_) => Limit::Unlimited,
    };
    stored.into_iter().map(|(task, stored)| (task, limit(stored))).collect()
}
