//! Runs all checks.

use dtq_core::store::StoreError;
use dtq_runtime::client::Client;

use super::failures::{CommonError, Failures};
use super::finding::{Finding, Kind};
use super::{outbox, queues, store, workers};
use crate::common::overview::{Overview, read_each};

/// Returns all findings, the most urgent first. Returns an error if the store does not reply.
pub(crate) async fn find(
    client: &Client,
    overview: &Overview,
    failures: &Failures,
) -> Result<Vec<Finding>, StoreError> {
    let mut found = store::find(client, overview).await?;
    for (queue, error) in overview.unreadable.iter().chain(&failures.unreadable) {
        found.push(store::unreadable_queue(client, queue, error));
    }
    let by_queue = read_each(&overview.queues, |queue| queues::find(client, overview, queue, failures)).await;
    for (queue, findings) in overview.queues.iter().zip(by_queue) {
        match findings {
            Ok(findings) => found.extend(findings),
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => found.push(store::unreadable_queue(client, &queue.name, &error)),
        }
    }
    found.extend(workers::find(overview));
    found.extend(outbox::find(overview));
    if rejects_all_writes(&found) {
        found.retain(|finding| !finding.kind.blames_workers());
    }
    found.sort_by_key(|finding| {
        // An incident stays ahead of other warnings when its tasks are paused.
        let is_paused_incident = matches!(finding.kind, Kind::Paused | Kind::Stopped) && finding.cause.is_some();
        (finding.level, !is_paused_incident, finding.kind, finding.error.as_ref().map(CommonError::urgency))
    });
    Ok(found)
}

/// Returns true if the store rejects the writes of all its users. Workers can then neither send heartbeats nor claim
/// tasks, although they may be running.
pub(super) fn rejects_all_writes(findings: &[Finding]) -> bool {
    findings.iter().any(|finding| finding.kind == Kind::RejectedWrites)
}
