//! Problems that the heartbeats of the workers show.

use std::collections::HashMap;
use std::time::Duration;

use dtq_core::internal::sorted_distinct;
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
    Some(
        Finding::new(Kind::BlockedWorker, "Hanging functions block all slots of a worker.")
            .fact("Worker", worker.id.as_str()),
    )
}

fn stalled(worker: &WorkerInfo) -> Option<Finding> {
    let finding = Finding::new(Kind::StalledWorker, "A worker is stalled.").fact("Worker", worker.id.as_str());
    Some(finding.fact("Unable to", worker.stalled.clone()?))
}

/// Reports two versions that read the same queues. Workers of other queues may be other programs.
fn mixed_versions(overview: &Overview) -> Option<Finding> {
    let mut oldest = HashMap::new();
    // Workers are sorted by their start.
    for worker in overview.workers.iter().filter(|worker| !worker.version.is_empty()) {
        let old = *oldest.entry(sorted_distinct(&worker.queues)).or_insert(&worker.version);
        let new = &worker.version;
        let overlap = overview.now().since(worker.started_at);
        if old != new && overlap > MAX_DEPLOYMENT_TIME {
            let finding = Finding::new(Kind::MixedVersions, "A deployment has not finished.");
            return Some(finding.fact("Versions", format!("{old} and {new}")).fact("Both live for", duration(overlap)));
        }
    }
    None
}
