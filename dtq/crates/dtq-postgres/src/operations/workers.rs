//! Heartbeats and manifests.

use std::collections::BTreeMap;

use async_trait::async_trait;
use dtq_core::build;
use dtq_core::store::{
    Declaration, DeclareOutcome, DeclareReply, Fleet, Heartbeat, HeartbeatReply, HeartbeatScope, ManifestPart, Member,
    Result, WorkerStore, read_relay, worker_text,
};
use dtq_core::types::{ProgramVersion, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

use super::limits::manifest_json;
use crate::PostgresStore;
use crate::json::{Time, merge, millis, object};

#[derive(Deserialize)]
struct Acknowledgement {
    now: Time,
    needs_manifest: bool,
}

#[derive(Deserialize)]
struct Declared {
    now: Time,
    #[serde(default)]
    outcomes: Vec<DeclareOutcome>,
}

#[derive(Deserialize)]
struct StoredFleet {
    members: Vec<StoredMember>,
    versions: Vec<Version>,
}

#[derive(Deserialize)]
struct StoredMember {
    id: String,
    is_worker: bool,
    report: String,
    started_at: Time,
    seen_at: Time,
}

#[derive(Deserialize)]
struct Version {
    name: String,
    since: Time,
}

fn member_json(member: Member) -> Value {
    match member {
        Member::Relay(relay) => {
            object! { "id": relay.id, "is_worker": false, "version": "", "queues": [], "report": json!(relay).to_string() }
        }
        Member::Worker(worker) => {
            object! { "id": worker.id, "is_worker": true, "version": worker.version, "queues": worker.queues, "report": worker_text::write(&worker) }
        }
    }
}

impl PostgresStore {
    async fn send_declaration(&self, declaration: &Declaration, withdraws: bool) -> Result<DeclareReply> {
        let common = object! { "hash": declaration.manifest, "stamp": declaration.stamp.map(Timestamp::as_millis), "withdraws": withdraws };
        let call = match &declaration.part {
            ManifestPart::Definitions(definitions) => {
                self.call("declare_definitions", merge(common, object! { "definitions": definitions }))
            }
            ManifestPart::Queue(manifest) => {
                let payloads = manifest.schedules.iter().map(|spec| Some(&spec.payload));
                self.call("declare_queue", merge(common, manifest_json(manifest)))
                    .in_queue(&manifest.queue)
                    .attach(payloads)
            }
        };
        let Declared { now, outcomes } = call.send().await?;
        Ok(DeclareReply { stamp: declaration.stamp.unwrap_or(now.into()), outcomes })
    }
}

#[async_trait]
impl WorkerStore for PostgresStore {
    async fn heartbeat(&self, heartbeat: Heartbeat) -> Result<HeartbeatReply> {
        let request = match heartbeat.scope {
            HeartbeatScope::Registry(member, ttl) => {
                merge(member_json(*member), object! { "manifest": heartbeat.manifest, "ttl_ms": millis(ttl) })
            }
            HeartbeatScope::Queue(_) => object! { "manifest": heartbeat.manifest },
        };
        let Acknowledgement { now, needs_manifest } = self.call("heartbeat", request).send().await?;
        Ok(HeartbeatReply { now: now.into(), needs_manifest })
    }

    async fn deregister(&self, id: &str) -> Result<()> {
        self.call("deregister", id).send().await
    }

    async fn fleet(&self) -> Result<Fleet> {
        let StoredFleet { members, versions } = self.call("fleet", ()).send().await?;
        let (workers, relays): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| member.is_worker);
        let read =
            |own: StoredMember| worker_text::read(&own.id, &own.report, own.started_at.into(), own.seen_at.into());
        let workers: Option<_> = workers.into_iter().map(read).collect();
        let version = |Version { name, since }| build!(ProgramVersion { name, since: since.into() });
        Ok(Fleet {
            workers: workers.ok_or_else(|| self.corrupt("fleet", "the description of a worker is damaged"))?,
            relays: relays.iter().filter_map(|relay| read_relay(&relay.report)).collect(),
            versions: versions.into_iter().map(version).collect(),
        })
    }

    async fn declare(&self, declaration: Declaration) -> Result<DeclareReply> {
        let withdraws = false;
        self.send_declaration(&declaration, withdraws).await
    }

    async fn withdraw(&self, declaration: Declaration) -> Result<()> {
        let withdraws = true;
        self.send_declaration(&declaration, withdraws).await.map(drop)
    }

    async fn definitions(&self, name: Option<&str>) -> Result<BTreeMap<String, String>> {
        self.call("definitions", name).send().await
    }
}
