//! Tasks whose arguments or saved state this worker cannot decode. Another version may have stored them, so they wait for it.

use std::time::Duration;

use dtq_core::store::Result;
use dtq_core::types::{Delivery, ErrorKind};

use crate::task::outcome::AttemptOutcome;
use crate::worker::state::WorkerState;

/// Such a task is offered again after a tenth of the time that it has waited, within these bounds.
const MIN_DELAY: Duration = Duration::from_secs(1);
/// The longest time between two offers of a task that workers cannot decode.
pub const MAX_UNDECODABLE_DELAY: Duration = Duration::from_secs(300);

/// Gives an undecodable task its delay, or fails it after the timeout. Returns any other outcome unchanged.
pub(super) async fn wait_or_fail(worker: &WorkerState, delivery: &Delivery, outcome: AttemptOutcome) -> AttemptOutcome {
    match outcome {
        AttemptOutcome::Retry { failure, .. } if failure.kind == ErrorKind::Undecodable => {
            // Boxed to keep the future of other attempts small.
            match Box::pin(next_delay(worker, delivery)).await {
                Ok(Some(delay)) => AttemptOutcome::Retry { after: Some(delay), failure },
                Ok(None) => AttemptOutcome::Failed(failure),
                Err(_) => AttemptOutcome::Retry { after: Some(MIN_DELAY), failure },
            }
        }
        other => other,
    }
}

/// Returns `None` if the task has waited long enough.
async fn next_delay(worker: &WorkerState, delivery: &Delivery) -> Result<Option<Duration>> {
    let waited = time_waited(worker, delivery).await?;
    if waited >= worker.config.unknown_task_timeout && !is_other_version_live(worker, delivery).await? {
        return Ok(None);
    }
    Ok(Some((waited / 10).clamp(MIN_DELAY, MAX_UNDECODABLE_DELAY)))
}

async fn time_waited(worker: &WorkerState, delivery: &Delivery) -> Result<Duration> {
    let Some(task) = worker.store().get(&delivery.lease.task_id).await? else { return Ok(Duration::ZERO) };
    let postponements = task.attempts.iter().rev().take_while(|attempt| attempt.failure.kind == ErrorKind::Undecodable);
    let Some(first) = postponements.last() else { return Ok(Duration::ZERO) };
    let since = task.requeued.map_or(first.ended_at, |requeue| requeue.at.max(first.ended_at));
    Ok(delivery.claimed_at.since(since))
}

async fn is_other_version_live(worker: &WorkerState, delivery: &Delivery) -> Result<bool> {
    let queue = delivery.lease.task_id.queue();
    Ok(worker.store().fleet().await?.workers.iter().any(|other| {
        other.version != worker.config.version && other.queues.contains(queue) && other.may_have_task(&delivery.task)
    }))
}
