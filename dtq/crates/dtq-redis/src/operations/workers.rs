//! The registry of workers and relays.

use std::time::Duration;

use dtq_core::build;
use dtq_core::store::{Fleet, Heartbeat, HeartbeatReply, HeartbeatScope, Member, Result, read_relay, worker_text};
use dtq_core::types::{ProgramVersion, QueueName, WorkerInfo};
use serde_json::{Value, json};

use crate::RedisStore;
use crate::library::LIBRARY;
use crate::protocol::Fields;
use crate::task_format::{self, millis};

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
        Member::Worker(worker) => ("workers", worker.id.as_str(), worker_text::write(worker), Some(&worker.version)),
        Member::Relay(relay) => ("relays", relay.id.as_str(), task_format::json(relay), None),
    };
    json!({ "kind": kind, "id": id, "ttl": millis(ttl), "description": description, "version": version })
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
    Some(build!(ProgramVersion { name: fields.get("name")?, since: fields.time("since")? }))
}

fn worker(member: Fields<'_>) -> Option<WorkerInfo> {
    worker_text::read(
        member.text("id")?,
        member.text("description")?,
        member.time("started_at")?,
        member.time("seen_at")?,
    )
}
