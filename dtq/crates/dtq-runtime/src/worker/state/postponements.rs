//! Tasks whose arguments this worker cannot decode or decrypt. Another worker may be able to, so this one offers them
//! to the others after a delay, without using an attempt.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::{boxed, lock};
use dtq_core::store::Result;
use dtq_core::types::{Attempt, Delivery, ErrorKind, QueueName, Rate, Record, Timestamp};
use tokio::time::Instant;

use super::WorkerState;
use super::unknown_tasks::CHECKS_PER_TIMEOUT;
use crate::secret::POSTPONE_DELAY;
use crate::task::outcome::AttemptOutcome;

/// An undecodable task is offered again after the time that it has waited so far, divided by this.
const DELAY_DIVISOR: u32 = 10;
/// The offers of all workers together use at most one in this many starts of a rate limit.
const STARTS_PER_OFFER: usize = 2;
/// The shortest time between two offers of an undecodable task.
const MIN_DELAY: Duration = Duration::from_secs(1);
/// The longest time between two offers of an undecodable task, unless it has a rate limit.
pub const MAX_UNDECODABLE_DELAY: Duration = Duration::from_secs(300);

/// What a rate limit applies to: a queue, a task name in it, or a group in either of them.
type Lane = (QueueName, Option<String>, Option<String>);

#[derive(Debug, Default)]
pub(crate) struct Postponements {
    /// When this worker first could not decode a task with each name.
    first_seen: Mutex<HashMap<String, Instant>>,
    /// The latest offer that this worker has planned in each lane with a rate limit.
    latest_offers: Mutex<HashMap<Lane, Instant>>,
}

impl WorkerState {
    /// Gives a postponed task its delay, or fails it after the timeout. Returns any other outcome unchanged.
    pub(crate) async fn plan_postponement(&self, delivery: &Delivery, outcome: AttemptOutcome) -> AttemptOutcome {
        match outcome {
            // Boxed to keep the future of other attempts small.
            AttemptOutcome::Retry { failure, .. } if failure.kind.postpones() => {
                match boxed(self.next_offer(delivery, failure.kind)).await {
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
    async fn next_offer(&self, delivery: &Delivery, kind: ErrorKind) -> Result<Option<Duration>> {
        let Some(task) = self.store().get(&delivery.lease.task_id).await? else { return Ok(Some(MIN_DELAY)) };
        let mut delay = POSTPONE_DELAY;
        if kind == ErrorKind::Undecodable {
            let waited =
                time_waited(&task.attempts, task.requeued.as_ref().map(|requeue| requeue.at), delivery.claimed_at);
            // The task may have spent that time in a pause or an outage. So this worker also waits for a part of the
            // timeout after it first failed on this name, in which other workers get their chance.
            let first_seen =
                *lock(&self.postponements.first_seen).entry(task.task.clone()).or_insert_with(Instant::now);
            let timeout = self.config.unknown_task_timeout;
            if waited >= timeout && first_seen.elapsed() >= timeout / CHECKS_PER_TIMEOUT {
                return Ok(None);
            }
            delay = (waited / DELAY_DIVISOR).clamp(MIN_DELAY, MAX_UNDECODABLE_DELAY);
        }
        Ok(Some(delay.max(self.delay_for_rates(&task).await?)))
    }

    /// Returns the delay that the task's rate limits demand, which has no upper bound. Each offer counts as a start. So
    /// the workers space their offers to use at most half of a rate, and other tasks still run.
    ///
    /// The store cannot give the start back instead. A function may find that a key is missing after it has called the
    /// limited service, and a start that is returned after the next one has begun would permit two at once.
    async fn delay_for_rates(&self, task: &Record) -> Result<Duration> {
        let rates = self.rates_of(task).await?;
        if rates.is_empty() {
            return Ok(Duration::ZERO);
        }
        let fleet = self.store().fleet().await?;
        let workers = fleet.workers.iter().filter(|worker| worker.queues.contains(task.id.queue())).count();
        let starts_per_own_offer = u32::try_from(STARTS_PER_OFFER * workers.max(1)).unwrap_or(u32::MAX);

        let now = Instant::now();
        let mut offers = lock(&self.postponements.latest_offers);
        offers.retain(|_, offer| *offer > now);
        let mut delay = Duration::ZERO;
        for (lane, rate) in rates {
            let offer = offers.entry(lane).or_insert(now);
            let [starts, seconds, _] = rate.parts();
            let interval = Duration::from_secs(seconds.into()).saturating_mul(starts_per_own_offer) / starts;
            *offer = offer.checked_add(interval).unwrap_or(*offer);
            delay = delay.max(*offer - now);
        }
        Ok(delay)
    }

    async fn rates_of(&self, task: &Record) -> Result<Vec<(Lane, Rate)>> {
        let queue = task.id.queue();
        let limits = self.store().limits(queue).await?;
        let own = limits.tasks.iter().find(|own| own.task == task.task);
        let mut of_group = limits.of_groups(&task.task);
        if let Some(group) = &task.group
            && let Some(overrides) = self.client.queue(queue).group(group).overrides().await?
        {
            of_group = limits.in_group(&task.task, &overrides);
        }

        let name = Some(task.task.clone());
        let scope = Some(limits.group_scope(&task.task).to_owned());
        let rates = [
            (None, None, limits.rate),
            (name, None, own.and_then(|own| own.rate().bound())),
            (scope, task.group.clone(), task.group.as_ref().and(of_group.rate)),
        ];
        Ok(rates.into_iter().filter_map(|(name, group, rate)| Some(((queue.clone(), name, group), rate?))).collect())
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
