//! Tasks whose arguments this worker cannot decode. Another worker may be able to, so they are *offered* again:
//! they become ready after a delay, without using an attempt.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::Result;
use dtq_core::types::{Attempt, Delivery, ErrorKind, Timestamp};
use tokio::time::Instant;

use super::WorkerState;
use super::unknown_tasks::CHECKS_PER_TIMEOUT;
use crate::task::outcome::AttemptOutcome;

/// An undecodable task is offered again after the time that it has waited so far, divided by this.
const DELAY_DIVISOR: u32 = 10;
/// The shortest time between two offers of an undecodable task.
const MIN_DELAY: Duration = Duration::from_secs(1);
/// The longest time between two offers of an undecodable task.
pub const MAX_UNDECODABLE_DELAY: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(crate) struct Postponements {
    /// When this worker first could not decode a task with each name.
    first_seen: Mutex<HashMap<String, Instant>>,
}

impl WorkerState {
    /// Gives an undecodable task its delay, or fails it after the timeout. Returns any other outcome unchanged.
    pub(crate) async fn plan_postponement(&self, delivery: &Delivery, outcome: AttemptOutcome) -> AttemptOutcome {
        match outcome {
            // Boxed to keep the future of other attempts small.
            AttemptOutcome::Retry { failure, .. } if failure.kind == ErrorKind::Undecodable => {
                match Box::pin(self.next_offer(delivery)).await {
                    Ok(Some(delay)) => AttemptOutcome::Retry { after: Some(delay), failure },
                    Ok(None) => AttemptOutcome::Failed(failure),
                    // `attempt/policy.rs` then uses a default delay.
                    Err(_) => AttemptOutcome::Retry { after: None, failure },
                }
            }
            other => other,
        }
    }

    /// Returns the time until the next offer, or `None` if the task has waited long enough.
    async fn next_offer(&self, delivery: &Delivery) -> Result<Option<Duration>> {
        let Some(task) = self.store().get(&delivery.lease.task_id).await? else { return Ok(Some(MIN_DELAY)) };
        let waited = time_waited(&task.attempts, task.requeued.as_ref().map(|requeue| requeue.at), delivery.claimed_at);
        // The task may have spent that time in a pause or an outage. So this worker also waits for a part of the
        // timeout after it first failed on this name, in which other workers get their chance.
        let first_seen = *lock(&self.postponements.first_seen).entry(task.task).or_insert_with(Instant::now);
        let timeout = self.config.unknown_task_timeout;
        if waited >= timeout && first_seen.elapsed() >= timeout / CHECKS_PER_TIMEOUT {
            return Ok(None);
        }
        Ok(Some((waited / DELAY_DIVISOR).clamp(MIN_DELAY, MAX_UNDECODABLE_DELAY)))
    }
}

/// Returns for how long a task has been undecodable.
fn time_waited(attempts: &[Attempt], requeued_at: Option<Timestamp>, now: Timestamp) -> Duration {
    let first = attempts.iter().rev().take_while(|attempt| attempt.failure.kind == ErrorKind::Undecodable).last();
    first.map_or(Duration::ZERO, |first| now.since(first.ended_at.max(requeued_at.unwrap_or_default())))
}

#[cfg(test)]
#[test]
fn the_wait_begins_again_after_another_failure_or_a_requeue() {
    use ErrorKind::{Error, Undecodable};
    use dtq_core::build;
    use dtq_core::types::Failure;

    let at = Timestamp::from_millis;
    let attempts = [(1, Undecodable), (2, Error), (3, Undecodable), (4, Undecodable)].map(|(time, kind)| {
        let failure = Failure::new(kind, "");
        build!(Attempt {
            number: 1,
            started_at: at(time),
            ended_at: at(time),
            worker: None,
            failure,
            superseded_by: None,
        })
    });
    assert_eq!(time_waited(&attempts[..2], None, at(10)).as_millis(), 0);
    assert_eq!(time_waited(&attempts, None, at(10)).as_millis(), 7);
    assert_eq!(time_waited(&attempts, Some(at(5)), at(10)).as_millis(), 5);
}
