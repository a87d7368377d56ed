//! Settles finished attempts in batches. Attempts that end during a store call are settled by the next call,
//! so no timer is needed.

use std::sync::atomic::Ordering;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;

use crate::internal::failpoint;
use crate::store::{BATCH, Result, Settled, Settlement, Verdict};
use crate::types::Status;
use crate::worker::by_queue::by_queue;
use crate::worker::fetch::capacity::{self, UnsettledPermit};
use crate::worker::health::outage::Outage;
use crate::worker::state::WorkerState;

/// A finished attempt and its share of the worker's capacity, which is free once the store has settled the
/// attempt. Tasks of a batch have none, so the limit on unsettled tasks does not apply to them.
pub(crate) struct Finished {
    pub(crate) settlement: Settlement,
    pub(crate) unsettled: Option<UnsettledPermit>,
}

/// The most concurrent store calls for one queue. Only full batches are sent concurrently.
const MAX_CALLS: usize = 4;

/// Settles finished attempts until all senders are dropped.
pub(crate) async fn run(worker: &WorkerState, finished: &mut mpsc::UnboundedReceiver<Finished>) {
    by_queue(finished, |one| one.settlement.delivery.lease.task_id.queue(), |of_queue| run_queue(worker, of_queue))
        .await;
}

async fn run_queue(worker: &WorkerState, mut finished: mpsc::UnboundedReceiver<Finished>) {
    let mut batch = Vec::with_capacity(BATCH);
    let mut calls = FuturesUnordered::new();
    let mut open = true;
    while open || !batch.is_empty() || !calls.is_empty() {
        let idle = calls.is_empty() && !batch.is_empty();
        if idle && open && batch.len() < BATCH {
            // Tasks that were claimed together often end together. Yield once, so that they share a batch.
            tokio::task::yield_now().await;
            while batch.len() < BATCH
                && let Ok(more) = finished.try_recv()
            {
                batch.push(more);
            }
        }
        if idle || batch.len() == BATCH && calls.len() < MAX_CALLS {
            calls.push(settle(worker, std::mem::replace(&mut batch, Vec::with_capacity(BATCH))));
            continue;
        }
        let room = BATCH - batch.len();
        tokio::select! {
            biased;
            Some(()) = calls.next() => {}
            more = finished.recv_many(&mut batch, room), if open && room > 0 => open = more > 0,
        }
    }
}

async fn settle(worker: &WorkerState, batch: Vec<Finished>) {
    let mut outage = worker.outage("settle");
    let (settlements, permits): (Vec<_>, Vec<_>) = batch.into_iter().map(|one| (one.settlement, one.unsettled)).unzip();
    if send(worker, &settlements, &mut outage).await.is_err() {
        // One rejected settlement must not affect the others. A batch of one was already rejected.
        for one in &settlements {
            let rejected =
                settlements.len() == 1 || send(worker, std::slice::from_ref(one), &mut outage).await.is_err();
            worker.settlement_failed.fetch_or(rejected, Ordering::AcqRel);
        }
    }
    settlements.iter().for_each(|one| worker.leases.remove(&one.delivery.lease));
    capacity::free(permits.into_iter().flatten());
}

/// Sends settlements until the store applies or rejects them. A retry is safe, because an applied settlement has no
/// effect the second time. The leases are renewed meanwhile.
async fn send(worker: &WorkerState, settlements: &[Settlement], outage: &mut Outage) -> Result<()> {
    failpoint::reach("settle", "before");
    let answers = outage.until_answered(|| worker.store().settle(settlements.to_vec())).await.inspect_err(|error| {
        let tasks: Vec<_> = settlements.iter().map(|one| &one.delivery.lease.task_id).collect();
        tracing::error!(%error, ?tasks, "attempts could not be settled together; those that cannot be settled \
            one by one run again when their leases expire");
    })?;
    settlements.iter().zip(answers).for_each(|(one, answer)| log(one, answer));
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
