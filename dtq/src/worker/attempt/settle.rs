//! Settles finished attempts in batches. Attempts that end during a store call are settled by the next call,
//! so no timer is needed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;

use crate::internal::failpoint;
use crate::store::{BATCH, Result, Settled, Settlement, Verdict};
use crate::types::Status;
use crate::worker::by_queue::by_queue;
use crate::worker::health::outage::Outage;
use crate::worker::health::supervise::contain;
use crate::worker::state::WorkerState;
use crate::worker::state::capacity::{self, UnsettledPermit};

/// A finished attempt and its share of the worker's capacity, which is free once the store has settled the
/// attempt. Tasks of a batch have none, so the limit on unsettled tasks does not apply to them.
pub(crate) struct Finished {
    pub(crate) settlement: Settlement,
    pub(crate) unsettled: Option<UnsettledPermit>,
}

/// The most concurrent store calls for one queue. Only full batches are sent concurrently.
const MAX_CALLS: usize = 4;

/// On a cluster, the finished attempts of a queue free their capacity after this time without progress. Otherwise the outage
/// of their queue could stop the claims from all others.
const STALL: Duration = Duration::from_secs(1);

/// Settles finished attempts until all senders are dropped.
pub(crate) async fn run(worker: &WorkerState, finished: &mut mpsc::UnboundedReceiver<Finished>) {
    by_queue(finished, |one| one.settlement.delivery.lease.task_id.queue(), |of_queue| run_queue(worker, of_queue))
        .await;
}

async fn run_queue(worker: &WorkerState, mut finished: mpsc::UnboundedReceiver<Finished>) {
    let is_cluster = worker.store().cluster().is_some();
    let (mut received, mut waiting, mut permits) = (Vec::new(), Vec::new(), Vec::new());
    let mut calls = FuturesUnordered::new();
    let (mut open, mut unsettled) = (true, 0);
    while open || unsettled > 0 {
        tokio::select! {
            biased;
            Some(settled) = calls.next() => {
                unsettled -= settled;
                capacity::free(permits.drain(permits.len().min(unsettled)..));
            }
            count = finished.recv_many(&mut received, BATCH), if open => open = count > 0,
            () = async { tokio::time::sleep(STALL).await }, if is_cluster && !permits.is_empty() => permits.clear(),
        }
        if calls.is_empty() && (1..BATCH).contains(&(waiting.len() + received.len())) {
            // Tasks that were claimed together often end together. Yield once, so that they share a batch.
            tokio::task::yield_now().await;
            received.extend(std::iter::from_fn(|| finished.try_recv().ok()));
        }
        unsettled += received.len();
        for one in received.drain(..) {
            waiting.push(one.settlement);
            permits.extend(one.unsettled);
        }
        while calls.is_empty() && !waiting.is_empty() || waiting.len() >= BATCH && calls.len() < MAX_CALLS {
            calls.push(settle(worker, waiting.drain(..waiting.len().min(BATCH)).collect()));
        }
    }
}

/// Settles a batch, and returns its length.
async fn settle(worker: &WorkerState, settlements: Vec<Settlement>) -> usize {
    let mut outage = worker.outage("settle");
    if !try_send(worker, &settlements, &mut outage).await {
        // One rejected settlement must not affect the others. A batch of one was already rejected.
        for one in &settlements {
            let rejected = settlements.len() == 1 || !try_send(worker, std::slice::from_ref(one), &mut outage).await;
            worker.settlement_failed.fetch_or(rejected, Ordering::AcqRel);
        }
    }
    settlements.iter().for_each(|one| worker.leases.remove(&one.delivery.lease));
    settlements.len()
}

/// Returns true if the store has applied the settlements. A panic counts as a rejection.
async fn try_send(worker: &WorkerState, settlements: &[Settlement], outage: &mut Outage) -> bool {
    matches!(contain("settle", send(worker, settlements, outage)).await, Some(Ok(())))
}

/// Sends settlements until the store applies or rejects them. A retry is safe, because an applied settlement has no
/// effect the second time. The leases are renewed meanwhile.
async fn send(worker: &WorkerState, settlements: &[Settlement], outage: &mut Outage) -> Result<()> {
    failpoint::reach("settle", "before");
    let call = || async {
        let _pending = worker.liveness.call("settle tasks");
        worker.store().settle(settlements.to_vec()).await
    };
    let answers = outage.until_answered(call).await.inspect_err(|error| {
        let tasks: Vec<_> = settlements.iter().map(|one| &one.delivery.lease.task_id).collect();
        tracing::error!(%error, ?tasks, "attempts could not be settled together; those that cannot be settled \
            one by one run again when their leases expire");
    })?;
    worker.pruner.count(settlements);
    // The settlements are applied, even if the program's log subscriber panics.
    contain("settle", async { settlements.iter().zip(answers).for_each(|(one, answer)| log(one, answer)) }).await;
    Ok(())
}

fn log(one: &Settlement, answer: Settled) {
    let (id, attempt) = (&one.delivery.lease.task_id, one.delivery.lease.attempt);
    let task = one.delivery.task.as_str();
    match answer {
        Settled::Stale => tracing::warn!(
            %id, task, attempt,
            "lease lost: this attempt's settlement was rejected (was the worker paused longer than its lease?)"
        ),
        Settled::Applied(status @ (Status::Failed | Status::DeadLettered)) => {
            let error = match &one.verdict {
                Verdict::Failed { failure } => failure.to_string(),
                _ => String::new(),
            };
            tracing::error!(%id, task, attempt, %status, ?error, "task failed");
        }
        Settled::Applied(Status::Queued) => {
            tracing::info!(%id, task, attempt, "unfinished task released; the attempt does not count");
        }
        Settled::Applied(status) => tracing::debug!(%id, task, attempt, %status, "settled"),
    }
}
