//! Deletes the records of [finished steps](KeptStep) that were kept beyond their retention in case their workflow is
//! requeued, once it no longer needs them.
//!
//! A step and its workflow can be on different nodes of a cluster, so a worker compares them instead of the store. That
//! needs no transaction: once a workflow has succeeded, has started over or is gone, it never needs its earlier steps
//! again.

use std::time::Duration;

use dtq_core::internal::{join_boxed, sorted_distinct};
use dtq_core::store::{HistoryCursor, KeptStep, Result, Store};
use dtq_core::types::{QueueName, Status, TaskId};

use crate::workflow;

const INTERVAL: Duration = Duration::from_secs(10);

/// With more queues than this, each is checked less often, so that an idle worker makes no more calls.
const QUEUES_PER_INTERVAL: usize = 4;

/// Checks these records in some queues at intervals. The outage of one queue does not delay the others. Never returns.
pub(super) async fn keep_checking(store: &dyn Store, queues: &[QueueName]) {
    let pause = INTERVAL.mul_f64(queues.len().div_ceil(QUEUES_PER_INTERVAL) as f64);
    join_boxed(queues.iter().map(|queue| keep_checking_queue(store, queue, pause))).await;
}

async fn keep_checking_queue(store: &dyn Store, queue: &QueueName, pause: Duration) {
    loop {
        // The heartbeat reports an outage.
        if let Err(error) = check(store, queue).await {
            tracing::debug!(%queue, %error, "the records of finished steps could not be checked; retrying");
        }
        tokio::time::sleep(pause).await;
    }
}

async fn check(store: &dyn Store, queue: &QueueName) -> Result<()> {
    loop {
        let mut steps: Vec<KeptStep> = store.due_kept_steps(queue).await?;
        if steps.is_empty() {
            return Ok(());
        }
        let workflows = sorted_distinct(steps.iter().map(|step| step.workflow.clone()));
        for id in workflows {
            let first_needed = match first_needed_step(store, &id).await {
                Ok(first_needed) => first_needed,
                Err(error) if error.is_transient() => return Err(error),
                // A damaged workflow keeps all of its steps.
                Err(_) => Some(0),
            };
            // Only the steps to delete remain in the list.
            steps.retain(|step| step.workflow != id || first_needed.is_none_or(|first| step.number < first));
        }
        if !steps.is_empty() {
            store.delete_kept_steps(queue, steps).await?;
        }
    }
}

/// Returns the number of the first step that a requeue of a workflow could continue, or `None` if it needs none of its
/// steps.
async fn first_needed_step(store: &dyn Store, id: &TaskId) -> Result<Option<u32>> {
    if store.get(id).await?.is_none_or(|workflow| workflow.status == Status::Succeeded) {
        return Ok(None);
    }
    let (first_page, _) = store.history_page(id, &HistoryCursor::default()).await?;
    Ok(Some(workflow::first_number(&first_page)))
}
