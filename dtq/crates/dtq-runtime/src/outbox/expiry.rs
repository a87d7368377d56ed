//! A signal in the outbox may be inserted before its workflow starts. It *expires* if the workflow does not follow
//! soon, so that it cannot reach a much later one with the same key.

use std::time::Duration;

use dtq_core::store::{Store, StoreError};
use dtq_core::types::{Metadata, NewTask, QueueName};

/// How much later than a signal its workflow may start. This covers a workflow that is enqueued just after the commit, and one that a
/// second delivery restores.
pub(super) const SIGNAL_TTL: Duration = Duration::from_secs(300);

/// Shorter delays are not recorded, because [`SIGNAL_TTL`] covers them.
const MIN_DELAY: Duration = Duration::from_secs(120);

/// Records in a workflow's metadata how long its row has waited in the outbox. [`workflow_age`] adds that time, so that
/// an outage does not make the workflow's signals expire.
pub(super) fn record_delay(workflow: &mut NewTask) {
    if workflow.idempotency.is_some() && workflow.age() >= MIN_DELAY {
        workflow.metadata.insert(Metadata::OUTBOX_DELAY, workflow.age().as_secs().to_string());
    }
}

/// Returns the time since the workflow with an idempotency key was enqueued or committed.
pub(super) async fn workflow_age(
    store: &dyn Store,
    queue: &QueueName,
    names: &[String],
    key: &str,
) -> Result<Option<Duration>, StoreError> {
    let owners = store.find_by_key(queue, key).await?.idempotent;
    let Some(id) = names.iter().find_map(|name| owners.get(name)) else { return Ok(None) };
    let Some(workflow) = store.get(id).await? else { return Ok(None) };
    let delay =
        workflow.metadata.get(Metadata::OUTBOX_DELAY).and_then(|seconds| seconds.parse().ok()).unwrap_or_default();
    Ok(Some(store.now().await?.since(workflow.enqueued_at).saturating_add(Duration::from_secs(delay))))
}
