//! A claim round: claims from the queues that may have work, in the configured order, until the permits are used up.

use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use dtq_core::internal::failpoint;
use dtq_core::store::{Claim, ClaimReply, LostAttempt, Quota, Result, StoreError, WorkQuery};
use dtq_core::types::Status;
use tokio::time::Instant;

use super::ClaimLoop;
use super::activity::{QueueActivity, Visit};
use super::functions::needs_thread;
use super::queue::Queue;
use crate::environment::worker_config::QueueOrder;
use crate::worker::state::capacity::Permits;
use crate::worker::state::manifest::Part;

/// The result of a claim round.
#[derive(Default)]
pub(super) struct Round {
    /// The queues that the round claimed from, by their positions.
    pub(super) claims: Vec<(usize, QueueActivity)>,
    /// The queues in which its lookup found no work for now, each with the time until there is some.
    pub(super) lookups: Vec<(usize, Option<Duration>)>,
    /// The round used all its permits.
    pub(super) is_exhausted: bool,
    /// A claim returned many tasks, and more are ready.
    pub(super) has_backlog: bool,
    /// Plain functions were skipped, because no thread was free.
    pub(super) needs_threads: bool,
    /// The error of the last claim that failed because of an outage.
    pub(super) failed: Option<StoreError>,
    /// If the store has rejected a claim: the pause before the next one.
    pub(super) pause: Option<Duration>,
}

/// The tasks that one claim asks for; none by default. [`Claim`] describes the fields.
#[derive(Default)]
pub(super) struct ClaimOptions {
    max: usize,
    quota: Option<Quota>,
    accepts_suspect: bool,
    /// Also requests the tasks whose delivery was lost.
    redeliver: bool,
    releases_unlisted: bool,
}

impl ClaimOptions {
    /// Returns the options of a claim that releases the tasks whose delivery was lost.
    pub(super) fn release_unlisted() -> Self {
        Self { redeliver: true, releases_unlisted: true, ..Self::default() }
    }
}

/// The operation that a worker reports if its claims keep failing.
const RECEIVE: &str = "receive tasks";

impl ClaimLoop {
    /// Claims from the queues in `visits` until `permits` are used up, which are at most a batch.
    ///
    /// If `redeliver` is true, it also requests tasks whose delivery was lost. No other round may be pending then,
    /// because the store compares the leases that the worker owns.
    pub(super) async fn round(&self, mut permits: Permits, mut visits: Vec<Visit>, redeliver: bool) -> Round {
        self.sort(&mut visits);
        let mut round = Round::default();
        let mut next_work = HashMap::new();
        for visit in &visits {
            let can_use_thread = visit.needs_threads && permits.threads() > 0;
            if !visit.has_work && !can_use_thread {
                round.needs_threads |= visit.needs_threads;
                if !visit.needs_lookup {
                    continue;
                }
                // One lookup covers all idle queues. It is sent only when the round reaches the first of them, because
                // the queues with a backlog often use up the permits before that.
                if next_work.is_empty() {
                    let idle = visits.iter().filter(|visit| visit.needs_lookup).map(|visit| visit.queue).collect();
                    // Plain functions can be ignored only if the loop requests a thread, because it then looks again.
                    let lacks_threads = permits.threads() == 0 && visits.iter().any(|visit| visit.needs_threads);
                    next_work.extend(self.look_up(idle, lacks_threads).await);
                }
                if let Some(&later) = next_work.get(&visit.queue)
                    && later != Some(Duration::ZERO)
                {
                    round.lookups.push((visit.queue, later));
                    continue;
                }
            }

            let activity = self.claim_and_start(&self.queues[visit.queue], &mut permits, redeliver, &mut round).await;
            round.claims.push((visit.queue, activity));
            if round.is_exhausted {
                break;
            }
        }
        round
    }

    /// Returns each of these queues with the time until it has work. While the store is failing, all times are zero, so
    /// that the caller claims. Only a claim shows a recovery, because a store that rejects writes still answers a
    /// lookup.
    pub(super) async fn look_up(&self, positions: Vec<usize>, lacks_threads: bool) -> Vec<(usize, Option<Duration>)> {
        let mut times = vec![Some(Duration::ZERO); positions.len()];
        if !self.observer.is_failing() {
            let worker = self.worker();
            let queues = positions.iter().map(|&position| self.queues[position].name.clone()).collect();
            let query = WorkQuery { kind: self.kind, queues, unknown: self.skipped_names(lacks_threads) };
            match self.observer.observe("claim tasks", worker.store().next_work(query)).await {
                Ok(found) => times = found,
                Err(error) => tracing::debug!(%error, "idle queues could not be identified; claiming from every queue"),
            }
        }
        positions.into_iter().zip(times).collect()
    }

    /// Claims from one queue, and starts its tasks and the runs of its due schedules.
    async fn claim_and_start(
        &self,
        queue: &Queue,
        permits: &mut Permits,
        redeliver: bool,
        round: &mut Round,
    ) -> QueueActivity {
        let redeliver = redeliver && queue.redelivery_is_due(Instant::now());
        // A redelivery may itself return a suspect, so its claim accepts no other one.
        let isolation = if redeliver || !self.claims_tasks() { None } else { self.worker().isolation.try_claim() };
        let accepts_suspect = isolation.is_some();
        let options = ClaimOptions {
            max: permits.count(),
            quota: self.functions.quota(permits),
            accepts_suspect,
            redeliver,
            releases_unlisted: false,
        };
        let mut claimed = match self.claim(queue, options).await {
            Ok(claimed) => claimed,
            Err(error) => {
                if error.is_call_specific() {
                    round.pause = Some(queue.claim_rejected(&error));
                } else {
                    round.failed = Some(error);
                }
                return QueueActivity::after_failure();
            }
        };

        // If the claim accepted a suspect and got none, the suspects wait for a limit or for another worker. Claiming
        // again as soon as this worker accepts a suspect would be a busy loop.
        let are_suspects_blocked = accepts_suspect && !claimed.deliveries.iter().any(|delivery| delivery.suspect);
        round.needs_threads |= claimed.over_quota;
        let is_large = claimed.deliveries.len() >= *self.capacity.overlapping_claims().start();
        round.has_backlog |= claimed.more && is_large;
        self.start(&mut claimed, permits);
        // A suspect has its own guard by now.
        drop(isolation);
        self.start_runs(&claimed.due_schedules).await;

        // A worker without capacity must not wait: it would take notifications that it cannot use. A run of a schedule
        // creates a ready task, which this worker may claim next.
        round.is_exhausted = permits.count() == 0;
        let has_more = round.is_exhausted || !claimed.due_schedules.is_empty();
        let awaits_isolation = claimed.has_suspects && !are_suspects_blocked;
        QueueActivity::after_claim(&claimed, has_more, awaits_isolation)
    }

    fn start(&self, claimed: &mut ClaimReply, permits: &mut Permits) {
        for delivery in std::mem::take(&mut claimed.deliveries) {
            let history = claimed.histories.remove(&delivery.lease.task_id);
            let is_function = self.worker().registry.get(&delivery.task).is_some_and(|task| needs_thread(&task.def));
            // The store must not deliver more than requested. If it does, the lease of the rest expires, and
            // it is reclaimed.
            let Some(one) = permits.split(is_function) else { break };
            if !delivery.suspect {
                self.executor.start(delivery, history, one, None);
            } else if let Some(guard) = self.worker().isolation.try_start_task(&delivery) {
                self.executor.start(delivery, history, one, Some(guard));
            } else {
                // A suspect message has started during the claim, or a redelivery has returned a second suspect.
                self.executor.refuse(delivery);
            }
        }
    }

    pub(super) async fn claim(&self, queue: &Queue, options: ClaimOptions) -> Result<ClaimReply> {
        self.observer.observe("claim tasks", pin!(self.send_claim(queue, options))).await
    }

    async fn send_claim(&self, queue: &Queue, options: ClaimOptions) -> Result<ClaimReply> {
        let ClaimOptions { max, quota, accepts_suspect, redeliver, releases_unlisted } = options;
        let worker = self.worker();
        let part = worker.manifest.queues.get(&queue.name);
        if self.claims_tasks() {
            // Declare the limits first, or the claim could exceed them.
            if let Some(part) = part
                && !part.is_declared()
            {
                part.declare(worker.store()).await?;
            }
            failpoint::reach("claim", "before");
        }

        // A worker reclaims tasks only if it could start them now, because their owner may still come back. But a lost
        // attempt keeps its keys until it is reclaimed, so a worker that is busy waiting for one would wait forever.
        let may_reclaim = self.claims_tasks() && (max > 0 || !worker.key_waiters.is_empty());
        let reclaim_until = if may_reclaim { worker.contact.reclaims_until(&queue.name) } else { None };
        let claim = Claim {
            kind: self.kind,
            reclaim_until,
            owned_leases: if redeliver { Some(worker.leases.of_queue(&queue.name)) } else { None },
            releases_unlisted,
            unknown: worker.unknown_tasks.names(),
            accepts_suspect,
            quota,
            manifest: part.and_then(Part::hash_if_limited),
            ..Claim::new(queue.name.clone(), worker.id.clone(), max, worker.config.lease)
        };
        // The queue may contain tasks that belong in another one, see `state/manifest.rs`. This is read before the
        // claim, because a declaration that completes meanwhile may not have applied to it.
        let strays = worker.manifest.strays.get(&queue.name);
        let undeclared_strays = strays.filter(|part| !part.is_declared());
        let claimed = worker.store().claim(claim).await;
        if reclaim_until.is_some() {
            failpoint::reach("reclaim", "applied");
        }

        let mut claimed = claimed.inspect_err(|error| self.record_failure(queue, max, error))?;
        self.record_reply(queue, part, &claimed);
        if max > 0 {
            queue.claim_succeeded();
        }
        if redeliver {
            queue.redelivered(Instant::now());
        }

        if self.claims_tasks()
            && let Some(strays) = undeclared_strays
            && let Err(error) = strays.release_unlimited(worker.store(), &mut claimed).await
        {
            tracing::debug!(queue = %queue.name, %error, "tasks could not be released; they are delivered again");
            strays.mark_undeclared();
            queue.reply_lost(worker.config.lease, Instant::now());
        }
        Ok(claimed)
    }

    fn record_failure(&self, queue: &Queue, max: usize, error: &StoreError) {
        let worker = self.worker();
        worker.contact.record_failure(&queue.name, worker.store());
        if max > 0 {
            worker.giving_way.record_failure(RECEIVE, &queue.name, &queue.failing_since, error);
        }
        if error.may_be_applied() {
            queue.reply_lost(worker.config.lease, Instant::now());
        }
    }

    /// Records what a successful claim says about its queue, lost attempts and the queue's `part` of the manifest.
    fn record_reply(&self, queue: &Queue, part: Option<&Part>, claimed: &ClaimReply) {
        if self.claims_tasks() {
            queue.claimed(claimed);
            self.worker().contact.record_claim(&queue.name, claimed.paused);
        }
        if !claimed.deliveries.is_empty() {
            self.worker().giving_way.record_success(RECEIVE);
        }
        log_lost(&claimed.lost);
        for attempt in &claimed.lost {
            self.worker().counts.lost(attempt);
        }
        let Some(part) = part else { return };
        if !claimed.deliveries.is_empty() {
            part.mark_in_use();
        }
        if claimed.needs_manifest {
            part.mark_undeclared();
        }
    }

    /// Sorts the queues of a round.
    fn sort(&self, visits: &mut Vec<Visit>) {
        if !self.claims_tasks() {
            // A busy queue must not starve the workflows of the others.
            fastrand::shuffle(visits);
            return;
        }
        match self.worker().config.order {
            QueueOrder::Strict => {}
            QueueOrder::Weighted => weighted_shuffle(visits, |visit| self.queues[visit.queue].weight, fastrand::f64),
        }
    }
}

/// Logs attempts whose worker is gone: one line for all tasks that run again, and one for each that does not.
fn log_lost(lost: &[LostAttempt]) {
    let (again, ended): (Vec<_>, Vec<_>) = lost.iter().partition(|attempt| attempt.status == Status::Queued);
    if let Some(LostAttempt { task: id, name: task, attempt, reason, metadata, .. }) = again.first() {
        tracing::warn!(%id, task, attempt, reason, tasks = again.len(), meta = metadata.log_field(),
            "attempt lost; the task will run again");
    }
    for LostAttempt { task: id, name: task, attempt, status, reason, metadata, .. } in ended {
        tracing::error!(%id, task, attempt, %status, reason, meta = metadata.log_field(),
            "attempt lost; the task will not run again");
    }
}

/// Shuffles items so that each one's chance to be next is its share of the remaining weights. The algorithm is from
/// Efraimidis and Spirakis, "Weighted random sampling with a reservoir" (2006).
fn weighted_shuffle<T>(items: &mut Vec<T>, weight: impl Fn(&T) -> u32, mut random: impl FnMut() -> f64) {
    let mut keyed: Vec<_> = items.drain(..).map(|item| (-random().ln() / f64::from(weight(&item)), item)).collect();
    keyed.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    items.extend(keyed.into_iter().map(|(_, item)| item));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weighted_order_has_every_queue_once_and_follows_the_weights() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut firsts = [0; 3];
        for _ in 0..10_000 {
            let mut queues = vec![0, 1, 2];
            weighted_shuffle(&mut queues, |&queue| [1, 3, 6][queue], || random.f64());
            firsts[queues[0]] += 1;
            queues.sort_unstable();
            assert_eq!(queues, [0, 1, 2]);
        }
        assert_eq!(firsts.map(|count| (count + 250) / 500), [2, 6, 12], "{firsts:?}");
    }
}
