//! Deletes the [kept steps](KeptStep) that no workflow needs any more.
//!
//! A step and its workflow can be on different nodes of a cluster, so a worker compares them instead of the store. That needs no
//! transaction: once a workflow has succeeded or is gone, it never needs its earlier steps again.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::store::{KeptStep, Result, Store};
use crate::types::{QueueName, Status};

const INTERVAL: Duration = Duration::from_secs(10);

/// Checks the kept steps of some queues at intervals. Never returns.
pub(super) async fn keep_checking(store: &dyn Store, queues: &[QueueName]) {
    loop {
        for queue in queues {
            // The heartbeat reports an outage.
            if let Err(error) = check(store, queue).await {
                tracing::debug!(%queue, %error, "the records of finished steps could not be checked; retrying");
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn check(store: &dyn Store, queue: &QueueName) -> Result<()> {
    loop {
        let mut steps: Vec<KeptStep> = store.due_kept_steps(queue).await?;
        if steps.is_empty() {
            return Ok(());
        }
        let workflows: BTreeSet<_> = steps.iter().map(|step| step.workflow.clone()).collect();
        for id in workflows {
            if store.get(&id).await?.is_some_and(|workflow| workflow.status != Status::Succeeded) {
                steps.retain(|step| step.workflow != id);
            }
        }
        if !steps.is_empty() {
            store.delete_kept_steps(queue, steps).await?;
        }
    }
}
