//! Renews leases and sends heartbeats and counts in a thread of its own, so that handlers that block the main runtime
//! cannot let a lease expire. The thread also sends reports, watches for cancellations, and runs periodic cleanups.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::internal::simulation::in_process;
use dtq_core::internal::{boxed, join_boxed};
use dtq_core::store::{BATCH, CancellationQuery, RenewOutcome, Renewal, Result, Store, sampling};
use dtq_core::types::{Lease, QueueName};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::{heartbeats, reports};
use crate::worker::attempt::blocking;
use crate::worker::health::readiness::Readiness;
use crate::worker::health::supervise::{on_own_thread, supervise};
use crate::worker::state::WorkerState;
use crate::worker::{kept_steps, unreadable_workflows};

/// How long one request for cancellations waits. A worker with running tasks repeats it at this interval.
const CANCELLATION_WAIT: Duration = Duration::from_secs(10);

/// Starts the renewal thread. The returned receiver resolves when the thread has ended.
pub(crate) fn start(worker: Arc<WorkerState>, readiness: Readiness) -> std::io::Result<oneshot::Receiver<()>> {
    on_own_thread("dtq-renew", async move {
        // Logged by this thread, because handlers may block the main runtime.
        let _watchers = [
            tokio::spawn(in_process(boxed(readiness.log_changes()))),
            tokio::spawn(in_process(boxed(worker.liveness.clone().log_stalls()))),
            tokio::spawn(in_process(boxed(supervise("watch threads", blocking::watch_threads)))),
        ]
        .map(AbortOnDropHandle::new);
        supervise("renew", || run(&worker)).await;
        worker.pending_reports.close();
    })
}

async fn run(worker: &WorkerState) {
    let Some(store) = own_connection(worker).await else { return };
    let queues = worker.config.queue_names();
    let workflow_queues = if worker.registry.has_workflows() { &queues[..] } else { &[] };
    let until_leaving = join_boxed([
        boxed(sampling::keep_sampling(&*store)),
        boxed(worker.pruner.run(&*store)),
        boxed(worker.pruner.keep_checking(&*store, &queues)),
        boxed(kept_steps::keep_checking(&*store, &queues)),
        boxed(unreadable_workflows::resume(&*store, workflow_queues)),
        boxed(reports::run(worker, &*store)),
    ]);
    tokio::join!(
        boxed(renew(worker, &*store)),
        boxed(watch_cancellations(worker, &*store)),
        boxed(heartbeats::run(worker, &*store)),
        boxed(worker.counts.keep_sending(&*store, &worker.leaving)),
        worker.leaving.run_until_cancelled(until_leaving),
    );
}

async fn own_connection(worker: &WorkerState) -> Option<Arc<dyn Store>> {
    let mut outage = worker.outage("connect for renewal");
    loop {
        match worker.store().dedicated().await {
            Ok(store) => {
                outage.record_success();
                return Some(store);
            }
            Err(error) => pause(worker, outage.record_failure(&error)).await?,
        }
    }
}

/// Renews each lease once a quarter of it has passed, and checks for that every twelfth of a lease. So at most a third
/// has passed, and two thirds are left for a pause or an outage.
async fn renew(worker: &WorkerState, store: &dyn Store) {
    let renewal_age = worker.config.lease / 4;
    let check_interval = renewal_age / 3;
    // Each queue has its own renewal, so that the outage of one cannot let the leases of others expire.
    let mut renewals = FuturesUnordered::new();
    // The queues with a pending renewal.
    let mut busy = HashSet::new();
    loop {
        tokio::select! {
            biased;
            () = worker.leaving.cancelled() => return,
            Some(queue) = renewals.next() => drop(busy.remove(&queue)),
            _ = tokio::time::timeout(check_interval, worker.leases.urgent()) => {}
        }
        let mut due = worker.leases.take_due(renewal_age, Instant::now(), &busy);
        while let Some(queue) = due.first().map(|lease| lease.task_id.queue().clone()) {
            let leases = due.extract_if(.., |lease| *lease.task_id.queue() == queue).collect();
            busy.insert(queue.clone());
            renewals.push(boxed(renew_queue(worker, store, queue, leases)));
        }
    }
}

/// Renews leases of a queue, and returns the queue when that has succeeded. After a failure, it renews all of its
/// leases.
async fn renew_queue(worker: &WorkerState, store: &dyn Store, queue: QueueName, mut leases: Vec<Lease>) -> QueueName {
    let mut outage = worker.outage("renew leases");
    while let Err(error) = worker.renew_leases(store, &leases).await {
        tokio::time::sleep(outage.record_failure(&error)).await;
        leases = worker.leases.of_queue(&queue);
    }
    outage.record_success();
    queue
}

/// Waits for cancellation requests while tasks are running. Sends no request while the worker is idle.
async fn watch_cancellations(worker: &WorkerState, store: &dyn Store) {
    let leases = &worker.leases;
    let leaving = &worker.leaving;
    let mut outage = worker.outage("watch for cancellations");
    let mut after = None;
    let mut wait = CANCELLATION_WAIT;
    loop {
        if leases.count() == 0 {
            // This loop calls the store only while tasks are running.
            outage.record_success();
        }
        let Some(()) = leaving.run_until_cancelled(leases.wait_for_any()).await else { return };
        let query = CancellationQuery { queues: worker.config.queue_names(), after: after.clone(), wait };
        let Some(answer) = leaving.run_until_cancelled(store.cancellations(query)).await else { return };
        match answer {
            Ok(cancellations) => {
                outage.record_success();
                after = cancellations.next;
                wait = CANCELLATION_WAIT;
                leases.cancel_requested(cancellations.tasks);
                if cancellations.incomplete {
                    // Any running task may have a request, and the reply to its renewal says so.
                    leases.renew_at_once(|_| true);
                }
            }
            Err(error) => {
                // After a failure, request all known cancellations again rather than miss one. Do not
                // wait for new ones, so that the end of the outage is noticed at once.
                after = None;
                wait = Duration::ZERO;
                pause(worker, outage.record_failure(&error)).await;
            }
        }
    }
}

/// Waits for this duration. Returns `None` if the thread must stop.
async fn pause(worker: &WorkerState, duration: Duration) -> Option<()> {
    worker.leaving.run_until_cancelled(tokio::time::sleep(duration)).await
}

impl WorkerState {
    /// Renews leases. Cancels the handlers of cancelled and lost tasks.
    pub(crate) async fn renew_leases(&self, store: &dyn Store, leases: &[Lease]) -> Result<()> {
        for leases in leases.chunks(BATCH) {
            let renewal = Renewal { worker: self.id.clone(), leases: leases.to_vec(), lease: self.config.lease };
            let _pending = self.liveness.call("renew leases");
            let answers = store.renew(renewal).await.inspect_err(|_| {
                leases.iter().for_each(|lease| self.contact.record_failure(lease.task_id.queue(), store));
            })?;
            for (lease, answer) in leases.iter().zip(answers) {
                match answer {
                    RenewOutcome::Renewed => {}
                    RenewOutcome::CancelRequested(reason) => self.leases.cancel(lease, reason),
                    // Usually the task was just settled. The lease is lost only if this worker still owns it.
                    RenewOutcome::Lost => self.leases.lost(lease),
                }
            }
        }
        Ok(())
    }
}
