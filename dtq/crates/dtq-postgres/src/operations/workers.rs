//! Heartbeats and manifests.

use std::collections::BTreeMap;

use async_trait::async_trait;
use dtq_core::store::{
    Declaration, DeclareOutcome, DeclareReply, Fleet, Heartbeat, HeartbeatReply, HeartbeatScope, ManifestPart, Member,
    Result, WorkerStore, read_relay,
};
use dtq_core::types::{NonExhaustive, ProgramVersion, QueueName, RunningTask, Timestamp, WorkerId, WorkerInfo};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::limits::manifest_json;
use crate::PostgresStore;
use crate::json::{Time, merge, millis, object};

/// The part of a [`WorkerInfo`] that the store does not read.
#[derive(Serialize, Deserialize)]
struct WorkerReport {
    tasks: Vec<String>,
    concurrency: u32,
    running: u32,
    threads: u32,
    busy_threads: u32,
    hanging: u32,
    stalled: Option<String>,
    longest_running: Vec<RunningTask>,
    manifest: String,
}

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
    version: String,
    queues: Vec<String>,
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
            let WorkerInfo {
                tasks,
                concurrency,
                running,
                threads,
                busy_threads,
                hanging,
                stalled,
                longest_running,
                manifest,
                ..
            } = worker;
            let report = json!(WorkerReport {
                tasks,
                concurrency,
                running,
                threads,
                busy_threads,
                hanging,
                stalled,
                longest_running,
                manifest
            });
            object! { "id": worker.id, "is_worker": true, "version": worker.version, "queues": worker.queues, "report": report.to_string() }
        }
    }
}

impl StoredMember {
    fn into_worker(self) -> Result<WorkerInfo, Box<dyn std::error::Error>> {
        let report: WorkerReport = serde_json::from_str(&self.report)?;
        Ok(WorkerInfo {
            id: WorkerId::named(self.id),
            queues: self.queues.iter().map(|name| QueueName::new(name)).collect::<Result<_, _>>()?,
            tasks: report.tasks,
            concurrency: report.concurrency,
            running: report.running,
            threads: report.threads,
            busy_threads: report.busy_threads,
            hanging: report.hanging,
            stalled: report.stalled,
            version: self.version,
            longest_running: report.longest_running,
            started_at: self.started_at.into(),
            last_heartbeat_at: self.seen_at.into(),
            manifest: report.manifest,
            _non_exhaustive: NonExhaustive,
        })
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
        let workers: Result<_, _> = workers.into_iter().map(StoredMember::into_worker).collect();
        let version =
            |Version { name, since }| ProgramVersion { name, since: since.into(), _non_exhaustive: NonExhaustive };
        Ok(Fleet {
            workers: workers.map_err(|error| self.corrupt("fleet", error))?,
            relays: relays.iter().filter_map(|relay| read_relay(&relay.report)).collect(),
            versions: versions.into_iter().map(version).collect(),
        })
    }

    async fn declare(&self, declaration: Declaration) -> Result<DeclareReply> {
        self.send_declaration(&declaration, false).await
    }

    async fn withdraw(&self, declaration: Declaration) -> Result<()> {
        self.send_declaration(&declaration, true).await.map(drop)
    }

    async fn definitions(&self, name: Option<&str>) -> Result<BTreeMap<String, String>> {
        self.call("definitions", name).send().await
    }
}
