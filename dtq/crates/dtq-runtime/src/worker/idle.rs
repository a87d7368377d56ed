//! Decides when a worker has run out of work. See [`RunningWorker::idle`](super::RunningWorker::idle).

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dtq_core::store::{BATCH, Result};
use dtq_core::types::{DatabaseProblem, QueueLimits, QueueName, QueueStats, Status, TaskSummary};
use tokio::time::Instant;

use super::state::WorkerState;
use crate::admin::scan::Scan;
use crate::client::Queue;
use crate::outbox::Outbox;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct IdleCheck {
    pub(super) worker: Arc<WorkerState>,
    /// For each claim loop, whether it is waiting for work.
    pub(super) claim_loops: Vec<Arc<AtomicBool>>,
    pub(super) outboxes: Vec<Outbox>,
}

impl IdleCheck {
    /// The queues are read one after another, while a task may hand its work to another queue or to an outbox. So the
    /// worker is idle only if two readings are equal, and the outboxes were relayed between them.
    pub(super) async fn wait(&self) -> Result<(), DatabaseProblem> {
        let mut outage = self.worker.outage("check for remaining work");
        let mut previous = None;
        loop {
            let current = outage.until_answered(|| self.counts_if_idle()).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "remaining work could not be checked");
                None
            });
            if let Some(counts) = &current
                && current == previous
            {
                let total = |status| counts.iter().map(|counts| counts.of(status)).sum::<u64>();
                tracing::info!(
                    delayed = total(Status::Delayed),
                    retrying = total(Status::Retrying),
                    waiting = total(Status::Waiting),
                    unable_to_start = total(Status::Queued),
                    "no task is ready or running"
                );
                return Ok(());
            }
            previous = current;

            tokio::time::sleep(POLL_INTERVAL).await;
            if previous.is_some() {
                self.wait_for_relays().await?;
            }
        }
    }

    /// Waits until the rows that are in the outboxes now have been relayed. Fails if an outbox belongs to another
    /// store.
    async fn wait_for_relays(&self) -> Result<(), DatabaseProblem> {
        let began = Instant::now();
        for outbox in &self.outboxes {
            while !outbox.has_relayed_all(began.elapsed()).await {
                if let Some(problem) = outbox.find_other_owner(self.worker.store()).await {
                    return Err(problem);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns the counts of the queues that are not paused, or `None` if there is work.
    async fn counts_if_idle(&self) -> Result<Option<Vec<QueueStats>>> {
        let worker = &*self.worker;
        let is_claiming = self.claim_loops.iter().any(|is_idle| !is_idle.load(Ordering::Relaxed));
        if is_claiming || worker.leases.count() > 0 {
            return Ok(None);
        }

        let mut counts = Vec::new();
        for queue in worker.config.queue_names() {
            let limits = worker.store().limits(&queue).await?;
            if limits.paused.is_some() {
                continue;
            }
            let status = worker.store().queue_status(&queue).await?;
            let is_busy = status.stats.running > 0 || status.next_due == Some(Duration::ZERO);
            if is_busy || status.stats.queued > 0 && self.has_startable_task(&queue, &limits).await? {
                return Ok(None);
            }
            counts.push(status.stats);
        }
        Ok(Some(counts))
    }

    /// Returns true if a ready task needs neither another program nor an operator to start.
    async fn has_startable_task(&self, name: &QueueName, limits: &QueueLimits) -> Result<bool> {
        if limits.concurrency == Some(0) {
            return Ok(false);
        }
        let worker = &*self.worker;
        let queue = worker.client.queue(name);
        let ready = queue.tasks().status(Status::Queued);
        let mut scan = Scan::start(&ready, None).await?;
        let mut checked_lanes = HashSet::new();
        while let Some(tasks) = scan.next(BATCH).await? {
            for task in tasks {
                if worker.registry.get(&task.task).is_some()
                    && checked_lanes.insert((task.task.clone(), task.group.clone()))
                    && !is_stopped(&queue, &task, limits).await?
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// Returns true if the task's group is paused, or if a concurrency limit of zero applies to it.
async fn is_stopped(queue: &Queue, task: &TaskSummary, limits: &QueueLimits) -> Result<bool> {
    if limits.tasks.iter().any(|own| own.task == task.task && own.concurrency().bound() == Some(0)) {
        return Ok(true);
    }
    let Some(group) = &task.group else { return Ok(false) };
    let Some(overrides) = queue.group(group).overrides().await? else { return Ok(false) };
    Ok(limits.in_group(&task.task, &overrides).concurrency == Some(0))
}
