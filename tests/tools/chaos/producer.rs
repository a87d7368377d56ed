//! The producer process: enqueues by plan, and repeats each call until the store replies.
//!
//! It may die at any time. The next one reads its ledger and continues.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dtq::store::StoreError;
use dtq::{CancelOutcome, Client, EnqueueError};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::args::ProducerArgs;
use crate::ledger::{CancelAnswer, Entry, Ledger, now, read};
use crate::plan::{Planned, Submission, submissions};
use crate::tasks::new_task;
use crate::worker::connect;

/// Concurrent calls.
const CALLS: usize = 16;

struct Producer {
    client: Client,
    ledger: Ledger,
    /// The ledger of earlier processes.
    accepted: HashSet<String>,
    cancelled: HashSet<String>,
}

pub(crate) async fn run(args: &ProducerArgs) -> anyhow::Result<()> {
    dtq_tests::end_with_parent();
    let (accepted, cancelled) = noted(args)?;
    let client = connect(&args.place).await;
    let producer = Arc::new(Producer { client, ledger: args.place.open_ledger()?, accepted, cancelled });
    let began = SystemTime::UNIX_EPOCH + Duration::from_micros(args.began);
    let permits = Arc::new(Semaphore::new(CALLS));
    let mut all = JoinSet::new();
    for submission in submissions(args.seed, args.tasks, Duration::from_millis(args.span_ms))? {
        let due = began + submission.at;
        sleep(due.duration_since(SystemTime::now()).unwrap_or_default()).await;
        let permit = permits.clone().acquire_owned().await?;
        let producer = producer.clone();
        all.spawn(async move {
            let accepted = producer.submit(&submission).await;
            drop(permit);
            producer.follow(submission, &accepted).await;
        });
    }
    while let Some(ended) = all.join_next().await {
        ended?;
    }
    Ok(())
}

/// The ledger of the earlier producers: accepted tasks, and calls with a reply.
fn noted(args: &ProducerArgs) -> anyhow::Result<(HashSet<String>, HashSet<String>)> {
    let mut accepted = HashSet::new();
    let mut cancelled = HashSet::new();
    let entries = if args.place.ledger.exists() { read(&args.place.ledger)? } else { Vec::new() };
    for entry in entries {
        match entry {
            Entry::Accepted { task, .. } => drop(accepted.insert(task)),
            Entry::CancelAnswered { task, .. } => drop(cancelled.insert(task)),
            _ => {}
        }
    }
    Ok((accepted, cancelled))
}

impl Producer {
    /// Enqueues the tasks with one call, and repeats it until the store replies. Returns the accepted ones.
    async fn submit(&self, submission: &Submission) -> Vec<bool> {
        let open: Vec<_> = submission.tasks.iter().filter(|task| !self.accepted.contains(&task.key)).collect();
        let refused = !open.is_empty() && !self.enqueue(&open).await;
        submission.tasks.iter().map(|task| !refused || self.accepted.contains(&task.key)).collect()
    }

    /// False when they were rejected.
    async fn enqueue(&self, tasks: &[&Planned]) -> bool {
        let refused = |error: String| {
            let note = |task: &&Planned| {
                self.ledger.write(&Entry::Refused { at: now(), task: task.key.clone(), error: error.clone() });
            };
            tasks.iter().for_each(note);
            false
        };
        let batch = match tasks.iter().map(|task| new_task(task)).collect::<anyhow::Result<Vec<_>>>() {
            Ok(batch) => batch,
            Err(error) => return refused(error.to_string()),
        };
        loop {
            match self.client.enqueue_raw(batch.clone()).await {
                Ok(answers) => {
                    for (task, answer) in tasks.iter().zip(answers) {
                        let created = match answer {
                            Ok(handle) => !handle.is_duplicate(),
                            // The reply to an earlier call was lost.
                            Err(EnqueueError::InProgress { .. }) => false,
                            Err(error) => return refused(error.to_string()),
                        };
                        self.ledger.write(&Entry::Accepted { at: now(), task: task.key.clone(), created });
                    }
                    return true;
                }
                Err(EnqueueError::Store { cause, .. }) if cause.is_transient() => {
                    for task in tasks {
                        let error = cause.to_string();
                        self.ledger.write(&Entry::Unknown { at: now(), task: task.key.clone(), error });
                    }
                    sleep(Duration::from_millis(100)).await;
                }
                Err(error) => return refused(error.to_string()),
            }
        }
    }

    /// Runs the other planned actions on accepted tasks.
    async fn follow(self: Arc<Self>, submission: Submission, accepted: &[bool]) {
        let mut all = JoinSet::new();
        for (task, _) in submission.tasks.into_iter().zip(accepted).filter(|(_, accepted)| **accepted) {
            let this = self.clone();
            all.spawn(async move {
                tokio::join!(this.repeat(&task), this.call_off(&task));
            });
        }
        all.join_all().await;
    }

    async fn repeat(&self, task: &Planned) {
        let Some(after) = task.again_after else { return };
        sleep(after).await;
        self.enqueue(&[task]).await;
    }

    async fn cancel(&self, task: &Planned) -> Result<CancelOutcome, StoreError> {
        match self.client.queue(&task.queue).find_by_key(&task.key).await?.pop() {
            Some(id) => self.client.cancel(&id, "planned").await,
            None => Ok(CancelOutcome::NotFound),
        }
    }

    async fn call_off(&self, task: &Planned) {
        let Some(after) = task.cancel_after.filter(|_| !self.cancelled.contains(&task.key)) else { return };
        sleep(after).await;
        self.ledger.write(&Entry::Cancelling { at: now(), task: task.key.clone() });
        loop {
            match self.cancel(task).await {
                Ok(outcome) => {
                    let task = task.key.clone();
                    let answer = answer(outcome);
                    return self.ledger.write(&Entry::CancelAnswered { at: now(), task, answer });
                }
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
    }
}

fn answer(outcome: CancelOutcome) -> CancelAnswer {
    match outcome {
        CancelOutcome::Cancelled => CancelAnswer::Cancelled,
        CancelOutcome::Requested => CancelAnswer::Requested,
        CancelOutcome::AlreadyFinished(_) => CancelAnswer::Finished,
        CancelOutcome::NotFound => CancelAnswer::NotFound,
    }
}
