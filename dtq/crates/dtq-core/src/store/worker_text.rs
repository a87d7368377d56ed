//! The stored description of a worker: a JSON object that only clients read.

use serde::{Deserialize, Serialize};

use crate::internal::codec::json;
use crate::types::{QueueName, RunningTask, Timestamp, WorkerId, WorkerInfo};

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

/// Encodes all but the id and the times of a worker.
pub fn write(worker: &WorkerInfo) -> String {
    json(&StoredWorker {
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

/// Decodes it. Returns `None` if the text is damaged.
pub fn read(id: &str, text: &str, started_at: Timestamp, last_heartbeat_at: Timestamp) -> Option<WorkerInfo> {
    let stored: StoredWorker = serde_json::from_str(text).ok()?;
    Some(WorkerInfo {
        id: WorkerId::named(id),
        queues: stored.queues.iter().map(|name| QueueName::new(name).ok()).collect::<Option<_>>()?,
        tasks: stored.tasks,
        concurrency: stored.concurrency,
        running: stored.running,
        threads: stored.threads,
        busy_threads: stored.busy_threads,
        hanging: stored.hanging,
        stalled: stored.stalled,
        version: stored.version,
        manifest: stored.manifest,
        longest_running: stored.longest,
        started_at,
        last_heartbeat_at,
    })
}
