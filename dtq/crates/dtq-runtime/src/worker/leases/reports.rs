//! Sends the progress, log lines and checkpoints of all attempts of a worker to the store, in one call for each
//! queue and at most four times a second.

use std::sync::Arc;
use std::time::Duration;

use dtq_core::store::{BATCH, Report, Result, Store};
use tokio::sync::mpsc;

use crate::context::progress::{ReportBuffer, SendResult};
use crate::worker::by_queue::by_queue;
use crate::worker::health::supervise::catch_panic;
use crate::worker::state::WorkerState;

/// The pause between two calls, unless an attempt waits for its report.
const PAUSE: Duration = Duration::from_millis(250);

/// A report that is being sent. If it is dropped without an answer, the waiting attempt gets an error.
struct Sent {
    reports: Arc<ReportBuffer>,
    revision: u64,
}

impl Sent {
    fn answer(&self, written: SendResult) {
        self.reports.done(self.revision, written);
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        self.answer(SendResult::Refused("the report was not sent".into()));
    }
}

/// Sends reports forever.
pub(crate) async fn run(worker: &WorkerState, store: &dyn Store) {
    let (sender, mut attempts) = mpsc::unbounded_channel();
    let collect = async {
        loop {
            for attempt in worker.pending_reports.take_all().await {
                // The receiver lives as long as this loop.
                let _ = sender.send(attempt);
            }
            // An elapsed timeout means that no attempt waits.
            let _ = tokio::time::timeout(PAUSE, worker.pending_reports.wait_until_urgent()).await;
        }
    };
    tokio::join!(
        collect,
        by_queue(&mut attempts, |attempt| attempt.queue(), |of_queue| run_queue(worker, store, of_queue))
    );
}

async fn run_queue(worker: &WorkerState, store: &dyn Store, mut attempts: mpsc::UnboundedReceiver<Arc<ReportBuffer>>) {
    let mut batch = Vec::new();
    while attempts.recv_many(&mut batch, BATCH).await > 0 {
        catch_panic("reports", send_batch(worker, store, std::mem::take(&mut batch))).await;
    }
}

async fn send_batch(worker: &WorkerState, store: &dyn Store, batch: Vec<Arc<ReportBuffer>>) {
    let taken = batch.into_iter().map(|reports| {
        let (report, revision) = reports.take();
        (report, Sent { reports, revision })
    });
    let (reports, sent): (Vec<Report>, Vec<Sent>) = taken.unzip();
    if send(worker, store, &reports, &sent).await.is_ok() {
        return;
    }
    // One rejected report must not affect the others.
    for (report, sent) in reports.iter().zip(&sent) {
        let alone = send(worker, store, std::slice::from_ref(report), std::slice::from_ref(sent)).await;
        if let Err(error) = alone {
            tracing::warn!(id = %report.lease.task_id, %error, meta = sent.reports.metadata.log_field(),
                "report dropped: it could not be stored");
            sent.answer(SendResult::Refused(error.to_string()));
        }
    }
}

/// Sends reports of one queue until the store applies or rejects them, or the worker gives way. A retry is safe,
/// because the store ignores log lines that it already has.
async fn send(worker: &WorkerState, store: &dyn Store, reports: &[Report], sent: &[Sent]) -> Result<()> {
    let Some(queue) = reports.first().map(|first| first.lease.task_id.queue()) else { return Ok(()) };
    let (leases, not_stored) = (&worker.leases, false);
    let call =
        || leases.unless_superseded(reports, |report| &report.lease, not_stored, |current| store.report(current));
    let answers = worker.call_or_give_way("send reports", queue, call).await?;
    for (sent, is_stored) in sent.iter().zip(answers) {
        sent.answer(if is_stored { SendResult::Stored } else { SendResult::Lost });
    }
    Ok(())
}
