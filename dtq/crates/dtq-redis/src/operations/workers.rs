//! The registry of workers and relays.

use std::time::Duration;

use dtq_core::store::{Fleet, Heartbeat, HeartbeatReply, HeartbeatScope, Member, Result, read_relay};
use dtq_core::types::{NonExhaustive, ProgramVersion, QueueName, RunningTask, WorkerId, WorkerInfo};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::RedisStore;
use crate::library::LIBRARY;
use crate::protocol::Fields;
use crate::task_format::{self, millis};

/// The stored data of a worker.
#[derive(Serialize, Deserialize)]
struct StoredWorker {
    concurrency: u32,
    running: u32,
    #[serde(default)]
    threads: u32,
    #[serde(default)]
    busy_threads: u32,
    hanging: u32,
    stalled: Option<String>,
    queues: Vec<String>,
    tasks: Vec<String>,
    #[serde(default)]
    version: String,
    #[serde(default)]
    longest: Vec<RunningTask>,
    #[serde(default)]
    manifest: String,
}

pub(super) async fn heartbeat(store: &RedisStore, Heartbeat { scope, manifest }: &Heartbeat) -> Result<HeartbeatReply> {
    let request = match scope {
        HeartbeatScope::Queue(queue) => store.request(&LIBRARY.heartbeat, queue),
        HeartbeatScope::Registry(member, ttl) => {
            let fields = json!({ "member": entry(member, *ttl), "max_versions": ProgramVersion::MAX_KEPT });
            store.fleet_request(&LIBRARY.heartbeat).with(fields)
        }
    };
    let reply = request.with(json!({ "manifest": manifest })).send(&store.router).await?;
    if let HeartbeatScope::Queue(queue) = scope {
        for peer in reply.fields().texts("peers").filter_map(|name| QueueName::new(name).ok()) {
            store.exchanges.start(queue, &peer);
        }
    }
    reply.read("the time", |reply| {
        Some(HeartbeatReply { now: reply.time("now")?, needs_manifest: reply.flag("needs_manifest") })
    })
}

fn entry(member: &Member, ttl: Duration) -> Value {
    let (kind, id, description, version) = match member {
        Member::Worker(worker) => ("workers", worker.id.as_str(), describe(worker), Some(&worker.version)),
        Member::Relay(relay) => ("relays", relay.id.as_str(), task_format::json(relay), None),
    };
    json!({ "kind": kind, "id": id, "ttl": millis(ttl), "description": description, "version": version })
}

fn describe(worker: &WorkerInfo) -> String {
    task_format::json(&StoredWorker {
        concurrency: worker.concurrency,
        running: worker.running,
        threads: worker.threads,
        busy_threads: worker.busy_threads,
        hanging: worker.hanging,
        stalled: worker.stalled.clone(),
        queues: worker.queues.iter().map(ToString::to_string).collect(),
        tasks: worker.tasks.clone(),
        version: worker.version.clone(),
        longest: worker.longest_running.clone(),
        manifest: worker.manifest.clone(),
    })
}

pub(super) async fn deregister(store: &RedisStore, id: &str) -> Result<()> {
    store.fleet_request(&LIBRARY.deregister).with(json!({ "id": id })).send(&store.router).await.map(drop)
}

pub(super) async fn fleet(store: &RedisStore) -> Result<Fleet> {
    store.fleet_request(&LIBRARY.fleet).send(&store.router).await?.read("the list of workers", |reply| {
        let mut workers: Vec<_> = reply.objects("workers").collect();
        workers.sort_by_cached_key(|member| (member.time("started_at"), member.text("id")));
        let mut relays: Vec<_> = reply.objects("relays").collect();
        relays.sort_by_cached_key(|member| member.text("id"));
        Some(Fleet {
            workers: workers.into_iter().map(worker).collect::<Option<_>>()?,
            relays: relays.into_iter().filter_map(|relay| read_relay(relay.text("description")?)).collect(),
            versions: reply.objects("versions").filter_map(version).collect(),
        })
    })
}

fn version(fields: Fields<'_>) -> Option<ProgramVersion> {
    Some(ProgramVersion { name: fields.get("name")?, since: fields.time("since")?, _non_exhaustive: NonExhaustive })
}

fn worker(member: Fields<'_>) -> Option<WorkerInfo> {
    let StoredWorker {
        concurrency,
        running,
        threads,
        busy_threads,
        hanging,
        stalled,
        queues,
        tasks,
        version,
        longest,
        manifest,
    } = serde_json::from_slice(member.text("description")?.as_bytes()).ok()?;
    let queues = queues.iter().map(|name| QueueName::new(name).ok()).collect::<Option<_>>()?;
    Some(WorkerInfo {
        id: WorkerId::named(member.text("id")?),
        queues,
        tasks,
        concurrency,
        running,
        threads,
        busy_threads,
        hanging,
        stalled,
        version,
        longest_running: longest,
        manifest,
        started_at: member.time("started_at")?,
        last_heartbeat_at: member.time("seen_at")?,
        _non_exhaustive: NonExhaustive,
    })
}
