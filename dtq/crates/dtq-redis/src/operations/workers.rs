//! Registers workers and their heartbeats.

use std::time::Duration;

use dtq_core::store::{Heartbeat, HeartbeatScope, Result, Store};
use dtq_core::types::{NonExhaustive, ProgramVersion, QueueName, RunningTask, Timestamp, WorkerId, WorkerInfo};
use futures_util::future::{OptionFuture, join, join_all};
use redis::Value;
use serde::{Deserialize, Serialize};

use crate::library::LIBRARY;
use crate::{RedisStore, reply, task_format};

const HEARTBEAT: &str = "heartbeat";

/// The stored data of a worker.
#[derive(Serialize, Deserialize)]
struct StoredWorker {
    concurrency: u32,
    running: u32,
    hanging: u32,
    stalled: Option<String>,
    queues: Vec<String>,
    tasks: Vec<String>,
    #[serde(default)]
    version: String,
    #[serde(default)]
    longest: Vec<RunningTask>,
}

/// Returns one scope for a single server. On a cluster, the registry and each queue may be on different nodes.
pub(super) fn heartbeat_scopes(store: &RedisStore, queues: &[QueueName]) -> Vec<HeartbeatScope> {
    if !store.router.is_cluster() {
        return vec![HeartbeatScope { queues: queues.to_vec(), has_registry: true }];
    }
    let of_queues = queues.iter().map(|queue| HeartbeatScope { queues: vec![queue.clone()], has_registry: false });
    of_queues.chain([HeartbeatScope { queues: Vec::new(), has_registry: true }]).collect()
}

pub(super) async fn heartbeat(store: &RedisStore, heartbeat: &Heartbeat) -> Result<Timestamp> {
    // On a single server, the registry's reply has the time for all queues, so an idle worker makes one call.
    let queues = if store.router.is_cluster() { &heartbeat.queues } else { &heartbeat.holding };

    // The calls are concurrent. Otherwise many queues would delay the heartbeat, and an error in one queue would stop it
    // in the others.
    let to_queues = join_all(queues.iter().map(|queue| send_to_queue(store, queue, heartbeat)));
    let to_registry = OptionFuture::from(heartbeat.info.as_ref().map(|info| register(store, info, heartbeat.ttl)));
    let (replies, registered) = join(to_queues, to_registry).await;

    let mut times = replies.into_iter().chain(registered).collect::<Result<Vec<_>>>()?;
    match times.pop() {
        Some(time) => Ok(time),
        None => store.now().await,
    }
}

/// Sends a heartbeat to one queue, and starts the transfers that are due on a cluster. Returns the server's time.
async fn send_to_queue(store: &RedisStore, queue: &QueueName, heartbeat: &Heartbeat) -> Result<Timestamp> {
    let owner = if heartbeat.holding.contains(queue) { heartbeat.worker.as_str() } else { "" };
    let mut call = LIBRARY.heartbeat.call(&store.keys.root(queue));
    call.arg(owner).arg(task_format::millis(heartbeat.ttl).max(1)).arg(if store.router.is_cluster() {
        "peers"
    } else {
        ""
    });
    let answer = store.router.call(HEARTBEAT, &LIBRARY.heartbeat, &call).await?;

    let (now, peers): (i64, Vec<String>) =
        redis::from_redis_value(answer).map_err(|_| store.router.corrupt(HEARTBEAT, "an unexpected reply"))?;
    for peer in peers.iter().filter_map(|name| QueueName::new(name).ok()) {
        store.exchanges.start(queue, &peer);
    }
    Ok(Timestamp::from_millis(now))
}

/// Adds a worker to the registry, or updates its entry. Returns the server's time.
async fn register(store: &RedisStore, worker: &WorkerInfo, ttl: Duration) -> Result<Timestamp> {
    let stored = StoredWorker {
        concurrency: worker.concurrency,
        running: worker.running,
        hanging: worker.hanging,
        stalled: worker.stalled.clone(),
        queues: worker.queues.iter().map(ToString::to_string).collect(),
        tasks: worker.tasks.clone(),
        version: worker.version.clone(),
        longest: worker.longest_running.clone(),
    };
    let mut call = LIBRARY.register_worker.call(&store.keys.fleet());
    call.arg(store.router.options().event_log_size)
        .arg(worker.id.as_str())
        .arg(task_format::millis(ttl))
        .arg(task_format::json(&stored))
        .arg(&worker.version)
        .arg(ProgramVersion::MAX_KEPT);
    let answer = store.router.call(HEARTBEAT, &LIBRARY.register_worker, &call).await?;
    let now = reply::int(&answer).ok_or_else(|| store.router.corrupt(HEARTBEAT, "an unexpected reply"))?;
    Ok(Timestamp::from_millis(now))
}

pub(super) async fn deregister_worker(store: &RedisStore, worker: &WorkerId) -> Result<()> {
    let mut call = LIBRARY.deregister_worker.call(&store.keys.fleet());
    call.arg(store.router.options().event_log_size).arg(worker.as_str());
    store.router.call("deregister_worker", &LIBRARY.deregister_worker, &call).await.map(drop)
}

pub(super) async fn workers(store: &RedisStore) -> Result<Vec<WorkerInfo>> {
    const OPERATION: &str = "workers";
    let call = LIBRARY.workers.call(&store.keys.fleet());
    let answer = store.router.call(OPERATION, &LIBRARY.workers, &call).await?;
    let mut workers =
        read(answer).ok_or_else(|| store.router.corrupt(OPERATION, "the list of workers cannot be read"))?;
    workers.sort_by(|a, b| (a.started_at, a.id.as_str()).cmp(&(b.started_at, b.id.as_str())));
    Ok(workers)
}

pub(super) async fn versions(store: &RedisStore) -> Result<Vec<ProgramVersion>> {
    const OPERATION: &str = "versions";
    let mut command = redis::cmd("LRANGE");
    command.arg(store.keys.versions()).arg(0).arg(-1);
    let version = |text: &String| {
        let (since, name) = text.split_once(' ')?;
        Some(ProgramVersion {
            name: name.to_owned(),
            since: Timestamp::from_millis(since.parse().ok()?),
            _non_exhaustive: NonExhaustive,
        })
    };
    reply::texts(store.router.run(OPERATION, &command).await?)
        .and_then(|texts| texts.iter().map(version).collect())
        .ok_or_else(|| store.router.corrupt(OPERATION, "the list of versions cannot be read"))
}

fn read(answer: Value) -> Option<Vec<WorkerInfo>> {
    let mut values = reply::texts(answer)?.into_iter();
    let mut workers = Vec::with_capacity(values.len() / 2);
    while let (Some(id), Some(text)) = (values.next(), values.next()) {
        workers.push(worker(id, &text)?);
    }
    Some(workers)
}

fn worker(id: String, text: &str) -> Option<WorkerInfo> {
    let mut parts = text.splitn(3, ' ');
    let mut time = || parts.next()?.parse().ok().map(Timestamp::from_millis);
    let started_at = time()?;
    let seen_at = time()?;
    let StoredWorker { concurrency, running, hanging, stalled, queues, tasks, version, longest } =
        serde_json::from_str(parts.next()?).ok()?;
    let queues = queues.iter().map(|name| QueueName::new(name).ok()).collect::<Option<_>>()?;
    Some(WorkerInfo {
        id: WorkerId::named(id),
        queues,
        tasks,
        concurrency,
        running,
        hanging,
        stalled,
        version,
        longest_running: longest,
        started_at,
        last_heartbeat_at: seen_at,
        _non_exhaustive: NonExhaustive,
    })
}
