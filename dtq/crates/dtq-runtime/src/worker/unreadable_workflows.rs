//! Offers a new worker the workflows whose history or signals other workers could not read. It may have the version or
//! the encryption key that they need, and their next retry can be ten minutes away.

use std::time::Duration;

use dtq_core::store::{ActionRequest, Result, Store, TaskQuery};
use dtq_core::types::{ErrorKind, QueueName, Record, Status, TaskId};
use futures_util::future::join_all;

use crate::workflow::attempt::blocked_delay;

/// The number of workflows with unreadable signals, and of retrying tasks, that are read in a queue. The others wait
/// for their retry.
const LIMIT: usize = 1000;

/// The reads share their connections with lease renewals, which must not wait for long.
const CONCURRENT_READS: usize = 8;

pub(super) async fn resume(store: &dyn Store, queues: &[QueueName]) {
    for queue in queues {
        if let Err(error) = resume_in(store, queue).await {
            tracing::debug!(%queue, %error, "blocked workflows could not be resumed; they wait for their retry");
        }
    }
}

async fn resume_in(store: &dyn Store, queue: &QueueName) -> Result<()> {
    let mut blocked = store.list(TaskQuery::new(queue.clone(), Status::Retrying, LIMIT)).await?.tasks;
    let mut with_signals = store.with_unreadable_signals(queue, LIMIT).await?;
    // This must not end the backoff of an inline step.
    with_signals.retain(|id| blocked.iter().all(|retrying| retrying.id != *id));
    run_now(store, queue, with_signals).await?;

    blocked.retain(|task| task.last_failure.as_ref().is_some_and(|failure| failure.kind == ErrorKind::Blocked));
    let mut ids = Vec::new();
    for tasks in blocked.chunks(CONCURRENT_READS) {
        for reply in join_all(tasks.iter().map(|task| store.get(&task.id))).await {
            match reply {
                Ok(Some(task)) if awaits_regular_retry(&task) => ids.push(task.id),
                Ok(_) => {}
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => {
                    tracing::debug!(%queue, %error, "blocked workflow could not be read; it waits for its retry");
                }
            }
        }
    }
    run_now(store, queue, ids).await
}

async fn run_now(store: &dyn Store, queue: &QueueName, ids: Vec<TaskId>) -> Result<()> {
    if ids.is_empty() {
        return Ok(());
    }
    store.act(ActionRequest::run_now(queue.clone(), ids)).await.map(drop)
}

/// Returns false if an operator has chosen another time for the retry of a blocked workflow.
fn awaits_regular_retry(task: &Record) -> bool {
    // Postgres reads its clock separately for the two times.
    const TOLERANCE: Duration = Duration::from_secs(1);
    let (Some(failed), Some(due_at)) = (task.attempts.last(), task.due_at) else { return false };
    due_at.since(failed.ended_at).abs_diff(blocked_delay(failed.number)) < TOLERANCE
}
