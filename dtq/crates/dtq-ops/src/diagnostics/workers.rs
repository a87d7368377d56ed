//! Problems that the heartbeats of the workers show.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use dtq_core::types::WorkerInfo;

use super::finding::{Finding, Kind};
use crate::common::overview::Overview;
use crate::text::phrases::duration;

/// How long a deployment may take.
const MAX_DEPLOYMENT_TIME: Duration = Duration::from_secs(3600);

pub(super) fn find(overview: &Overview) -> impl Iterator<Item = Finding> {
    overview
        .workers
        .iter()
        .filter_map(|worker| blocked(worker).or_else(|| stalled(worker)))
        .chain(mixed_versions(overview))
}

/// Reports a worker whose slots are all blocked by hanging functions.
fn blocked(worker: &WorkerInfo) -> Option<Finding> {
    if worker.hanging == 0 || worker.hanging < worker.concurrency {
        return None;
    }
    let detail = "Task functions kept running after their attempts ended, so the worker cannot start new tasks.";
    Some(Finding::new(Kind::BlockedWorker, format!("All slots of worker {} are blocked.", worker.id), detail))
}

fn stalled(worker: &WorkerInfo) -> Option<Finding> {
    let detail = format!("It cannot {}.", worker.stalled.as_ref()?);
    Some(Finding::new(Kind::StalledWorker, format!("Worker {} is stalled.", worker.id), detail))
}

/// Reports two versions that read the same queues. Workers of other queues may be other programs.
fn mixed_versions(overview: &Overview) -> Option<Finding> {
    let mut oldest = HashMap::new();
    // Workers are sorted by their start.
    for worker in overview.workers.iter().filter(|worker| !worker.version.is_empty()) {
        let old = *oldest.entry(BTreeSet::from_iter(&worker.queues)).or_insert(&worker.version);
        let new = &worker.version;
        let overlap = overview.now().since(worker.started_at);
        if old != new && overlap > MAX_DEPLOYMENT_TIME {
            let headline = format!("Versions {old} and {new} have both been running for {}.", duration(overlap));
            return Some(Finding::new(Kind::MixedVersions, headline, "They serve the same queues."));
        }
    }
    None
}
