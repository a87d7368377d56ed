//! Heartbeats and manifests.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};

use super::{Fields, Request, Transport, instant, limits, millis, schedules};
use crate::internal::codec;
use crate::store::{
    Declaration, DeclareReply, Fleet, Heartbeat, HeartbeatReply, HeartbeatScope, ManifestPart, Member, Result,
    WorkerStore, read_relay, worker_text,
};
use crate::types::{ProgramVersion, WorkerInfo};

#[async_trait]
impl<T: Transport> WorkerStore for T {
    async fn heartbeat(&self, Heartbeat { scope, manifest }: Heartbeat) -> Result<HeartbeatReply> {
        let request = match &scope {
            HeartbeatScope::Registry(member, ttl) => {
                Request::new("heartbeat").with(json!({ "member": write_member(member, *ttl) }))
            }
            HeartbeatScope::Queue(queue) => Request::in_queue("heartbeat", queue),
        };
        self.send(request.with(json!({ "manifest": manifest }))).await?.read("the time", |reply| {
            Some(HeartbeatReply { now: reply.time("now")?, needs_manifest: reply.flag("needs_manifest") })
        })
    }

    async fn deregister(&self, id: &str) -> Result<()> {
        self.send(Request::new("deregister").with(json!({ "id": id }))).await.map(drop)
    }

    async fn fleet(&self) -> Result<Fleet> {
        self.send(Request::new("fleet")).await?.read("the list of workers", read_fleet)
    }

    async fn declare(&self, declaration: Declaration) -> Result<DeclareReply> {
        self.send(declare_request(&declaration)).await?.read("the outcomes", |reply| {
            let outcomes = reply.list("outcomes").map(Fields::parse).collect::<Option<_>>()?;
            Some(DeclareReply { stamp: declaration.stamp.or(reply.time("now"))?, outcomes })
        })
    }

    async fn withdraw(&self, declaration: Declaration) -> Result<()> {
        self.send(declare_request(&declaration).labelled("withdraw").with(json!({ "withdraws": true }))).await.map(drop)
    }

    async fn definitions(&self, name: Option<&str>) -> Result<BTreeMap<String, String>> {
        let reply = self.send(Request::new("definitions").with(json!({ "name": name }))).await?;
        reply.read("the definitions of tasks", Fields::parse)
    }
}

fn write_member(member: &Member, ttl: Duration) -> Value {
    let (id, report, version, queues) = match member {
        Member::Worker(worker) => (worker.id.as_str(), worker_text::write(worker), &*worker.version, &*worker.queues),
        Member::Relay(relay) => (relay.id.as_str(), codec::json(relay), "", &[][..]),
    };
    let is_worker = matches!(member, Member::Worker(_));
    json!({
        "id": id, "is_worker": is_worker, "report": report, "version": version, "queues": queues, "ttl_ms": millis(ttl),
    })
}

fn read_fleet(reply: Fields<'_>) -> Option<Fleet> {
    let (mut workers, mut relays): (Vec<_>, Vec<_>) =
        reply.list("members").partition(|member| member.flag("is_worker"));
    workers.sort_by_key(|worker| (worker.time("started_at"), worker.text("id")));
    relays.sort_by_key(|relay| relay.text("id"));
    let version = |fields: Fields<'_>| Some(ProgramVersion { name: fields.get("name")?, since: fields.time("since")? });
    Some(Fleet {
        workers: workers.into_iter().map(read_worker).collect::<Option<_>>()?,
        relays: relays.into_iter().filter_map(|relay| read_relay(relay.text("report")?)).collect(),
        versions: reply.list("versions").filter_map(version).collect(),
    })
}

fn read_worker(member: Fields<'_>) -> Option<WorkerInfo> {
    worker_text::read(member.text("id")?, member.text("report")?, member.time("started_at")?, member.time("seen_at")?)
}

fn declare_request(Declaration { manifest: hash, part, stamp }: &Declaration) -> Request {
    let request = match part {
        ManifestPart::Definitions(definitions) => Request::new("declare").with(json!({ "definitions": definitions })),
        ManifestPart::Queue(manifest) => {
            let mut request = Request::in_queue("declare", &manifest.queue);
            let schedules =
                Value::from_iter(manifest.schedules.iter().map(|spec| schedules::attach(&mut request, spec)));
            request.with(json!({ "limits": limits::write_declared(manifest), "schedules": schedules }))
        }
    };
    request.with(json!({ "manifest": hash, "stamp": stamp.map(instant) }))
}
