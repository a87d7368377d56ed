//! Tracks which queues of a claim loop may have work, so that idle queues cost no claims.
//!
//! The loop learns of work from the reply to a claim, from a notification while it waits, and from
//! [`TaskStore::next_work`](dtq_core::store::TaskStore::next_work), which looks up many queues in one call. A busy loop
//! receives no notifications, so it looks up some idle queues in each iteration. It also polls all queues regularly,
//! because no notification announces the tasks of a dead worker.
//!
//! Queues are identified by their position in the loop's list.

use std::time::Duration;

use dtq_core::store::ClaimReply;
use tokio::time::Instant;

/// The maximum number of idle queues that one iteration looks up. If there are more, later ones continue with the rest.
/// [`WorkerConfig::queues`](crate::WorkerConfig::queues) documents this number.
const MAX_IDLE_QUEUES: usize = 32;

/// The number of idle queues that a poll claims from; the next poll continues after them. A poll only looks up the
/// others, so its calls do not grow with the number of queues.
const CLAIMS_PER_POLL: usize = 2;

/// The maximum number of due times that a worker hands over at once: see [`Activity::take_watched`]. Each costs several
/// calls, and the tasks of the remaining queues start at most a poll interval late.
const MAX_HANDOVERS: usize = 4;

/// What the loop knows about the work in a queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Work {
    /// The queue had none.
    #[default]
    Idle,
    /// The next round that reaches the queue looks it up.
    Unknown,
    /// The last claim failed. Every round repeats it, after a pause if there is no other work.
    Failed,
    /// Suspects can start when the worker runs no other suspect. The loop waits for that, and every round claims from
    /// the queue.
    Suspects,
    /// The loop claims from the queue as soon as it has capacity.
    Ready,
}

/// What the loop knows about a queue.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct QueueActivity {
    work: Work,
    /// True if the last claim skipped plain functions for lack of threads.
    needs_threads: bool,
    /// When the next task or scheduled run is due.
    due: Option<Instant>,
    /// When the store needs a claim for its own upkeep. See [`ClaimReply::next_upkeep`].
    upkeep: Option<Instant>,
}

impl QueueActivity {
    /// Returns the state after a claim. `has_more` is true if the loop has its own reason to claim again at once.
    /// `awaits_isolation` is true if the worker could start a suspect if it ran no other one.
    pub(super) fn after_claim(claimed: &ClaimReply, has_more: bool, awaits_isolation: bool) -> Self {
        let work = if claimed.more || has_more {
            Work::Ready
        } else if awaits_isolation {
            Work::Suspects
        } else {
            Work::Idle
        };
        Self {
            work,
            needs_threads: claimed.over_quota,
            due: after(claimed.next_due),
            upkeep: after(claimed.next_upkeep),
        }
    }

    /// Returns the state after a claim that failed.
    pub(super) fn after_failure() -> Self {
        Self { work: Work::Failed, ..Self::default() }
    }

    /// Returns when the queue needs a claim without a notification.
    fn next_claim(&self) -> Option<Instant> {
        self.due.into_iter().chain(self.upkeep).min()
    }

    fn has_no_known_work(&self) -> bool {
        matches!(self.work, Work::Idle | Work::Unknown)
    }
}

fn after(duration: Option<Duration>) -> Option<Instant> {
    Instant::now().checked_add(duration?)
}

/// A queue that a round visits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Visit {
    pub(super) queue: usize,
    /// The round claims in any case.
    pub(super) has_work: bool,
    /// The round claims if it has a thread left.
    pub(super) needs_threads: bool,
    /// The round claims if a lookup finds work.
    pub(super) needs_lookup: bool,
}

/// The state of all queues of a claim loop.
pub(super) struct Activity {
    queues: Vec<QueueActivity>,
    /// True if the loop may claim from a queue only while all earlier ones are empty.
    is_strict: bool,
    poll_interval: Duration,
    next_poll: Instant,
    /// The first idle queue that the next poll claims from. See [`CLAIMS_PER_POLL`].
    poll_from: usize,
    /// The first idle queue that the next busy round looks up. See [`MAX_IDLE_QUEUES`].
    lookup_from: usize,
}

impl Activity {
    /// Creates the state of a new loop, whose first round is a poll.
    pub(super) fn new(queues: usize, is_strict: bool, poll_interval: Duration) -> Self {
        let queues = vec![QueueActivity::default(); queues];
        Self { queues, is_strict, poll_interval, next_poll: Instant::now(), poll_from: 0, lookup_from: 0 }
    }

    /// Returns the queues of the next round. `follows_wait` is true if the loop has waited for notifications until now,
    /// so that it has missed none.
    pub(super) fn plan_round(&mut self, follows_wait: bool) -> Vec<Visit> {
        let now = Instant::now();
        for queue in self.queues.iter_mut().filter(|queue| queue.next_claim().is_some_and(|time| time <= now)) {
            *queue = QueueActivity { work: Work::Ready, ..QueueActivity::default() };
        }

        if self.next_poll <= now {
            self.next_poll = now + self.poll_interval;
            // A claim also removes expired records, so each queue gets one from time to time.
            self.poll_from = self.mark_next(self.poll_from, Work::Ready, CLAIMS_PER_POLL);
            self.look_up_all();
        } else if !follows_wait {
            self.lookup_from = self.mark_next(self.lookup_from, Work::Unknown, MAX_IDLE_QUEUES);
        }
        if self.is_strict {
            // An earlier queue may have tasks even after a wait: its notification may be next, or another worker has
            // taken it.
            let last = self.queues.iter().rposition(|queue| queue.needs_threads || !queue.has_no_known_work());
            self.mark(0..last.unwrap_or(0), Work::Unknown, MAX_IDLE_QUEUES);
        }

        let visit = |(position, queue): (usize, &QueueActivity)| Visit {
            queue: position,
            has_work: !queue.has_no_known_work(),
            needs_threads: queue.needs_threads,
            needs_lookup: queue.work == Work::Unknown,
        };
        self.queues
            .iter()
            .enumerate()
            .filter(|(_, queue)| queue.work != Work::Idle || queue.needs_threads)
            .map(visit)
            .collect()
    }

    /// Sets `work` for the first `count` of these queues that have no known work. Returns the position of the last one.
    fn mark(&mut self, positions: impl Iterator<Item = usize>, work: Work, count: usize) -> Option<usize> {
        let idle = positions.filter(|&position| self.queues[position].has_no_known_work());
        let idle: Vec<_> = idle.take(count).collect();
        for &position in &idle {
            self.queues[position].work = work;
        }
        idle.last().copied()
    }

    /// Like [`Self::mark`], but begins at `from` and wraps around. Returns where the next call should begin.
    fn mark_next(&mut self, from: usize, work: Work, count: usize) -> usize {
        let positions = (from..self.queues.len()).chain(0..from);
        match self.mark(positions, work, count) {
            Some(last) => last + 1,
            None => from,
        }
    }

    /// Makes the next round look up all idle queues.
    pub(super) fn look_up_all(&mut self) {
        for queue in &mut self.queues {
            if queue.work == Work::Idle {
                queue.work = Work::Unknown;
            }
        }
    }

    /// Records a notification.
    pub(super) fn mark_ready(&mut self, position: usize) {
        self.queues[position].work = Work::Ready;
    }

    pub(super) fn record_claim(&mut self, position: usize, queue: QueueActivity) {
        self.queues[position] = queue;
    }

    /// Records a lookup that found no work for now. The times from a claim are kept, because they are meant for this
    /// worker.
    pub(super) fn record_lookup(&mut self, position: usize, next_work: Option<Duration>) {
        let queue = &mut self.queues[position];
        if queue.work == Work::Unknown {
            queue.work = Work::Idle;
            queue.due = queue.due.or_else(|| after(next_work));
        }
    }

    /// Returns the idle queues with the earliest due times, and marks them as ready. Other workers may rely on this one
    /// to claim at those times, so it hands them over when it has no capacity left. It takes them back with its next
    /// claims.
    pub(super) fn take_watched(&mut self) -> Vec<usize> {
        let mut watched = Vec::new();
        for (position, queue) in self.queues.iter().enumerate() {
            if queue.work != Work::Ready
                && let Some(due) = queue.due
            {
                watched.push((due, position));
            }
        }
        watched.sort_unstable();
        let earliest: Vec<_> = watched.into_iter().take(MAX_HANDOVERS).map(|(_, position)| position).collect();
        for &position in &earliest {
            self.mark_ready(position);
        }
        earliest
    }

    /// Returns true if the loop must claim again without waiting.
    pub(super) fn has_ready(&self) -> bool {
        self.queues.iter().any(|queue| queue.work == Work::Ready)
    }

    pub(super) fn has_suspects(&self) -> bool {
        self.queues.iter().any(|queue| queue.work == Work::Suspects)
    }

    /// Returns how long the loop may wait for a notification.
    pub(super) fn max_wait(&self) -> Duration {
        let until = self.queues.iter().filter_map(QueueActivity::next_claim).fold(self.next_poll, Instant::min);
        until.saturating_duration_since(Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLL: Duration = Duration::from_secs(3600);

    /// Plays a round that finds no work. Returns the queues that it claims from, and those that it looks up.
    fn round(activity: &mut Activity, follows_wait: bool) -> (Vec<usize>, Vec<usize>) {
        let mut claims = Vec::new();
        let mut lookups = Vec::new();
        for Visit { queue, needs_lookup, .. } in activity.plan_round(follows_wait) {
            if needs_lookup {
                activity.record_lookup(queue, None);
                lookups.push(queue);
            } else {
                activity.record_claim(queue, QueueActivity::default());
                claims.push(queue);
            }
        }
        (claims, lookups)
    }

    fn idle(queues: usize) -> Activity {
        let mut activity = Activity::new(queues, false, POLL);
        round(&mut activity, false);
        activity
    }

    fn with_times(next_due: Option<Duration>, next_upkeep: Option<Duration>) -> QueueActivity {
        QueueActivity::after_claim(&ClaimReply { next_due, next_upkeep, ..ClaimReply::default() }, false, false)
    }

    #[test]
    fn a_notification_leads_to_one_claim() {
        let mut activity = idle(2000);
        activity.mark_ready(1234);
        assert!(activity.has_ready());
        assert_eq!(round(&mut activity, true), (vec![1234], vec![]));
        assert!(!activity.has_ready());
    }

    #[test]
    fn in_strict_order_a_notification_also_looks_up_the_first_earlier_queues() {
        let mut activity = Activity { is_strict: true, ..idle(2000) };
        for (notified, lookups) in [(0, 0..0), (2, 0..2), (1234, 0..32)] {
            activity.mark_ready(notified);
            assert_eq!(round(&mut activity, true), (vec![notified], lookups.collect()));
        }
    }

    #[test]
    fn in_strict_order_every_busy_round_looks_up_the_earlier_queues() {
        let mut activity = Activity { is_strict: true, ..idle(300) };
        for _ in 0..10 {
            activity.mark_ready(1);
            assert!(round(&mut activity, false).1.contains(&0));
        }
    }

    #[test]
    fn polls_claim_from_the_queues_in_rotation_and_look_up_the_others() {
        let mut activity = Activity::new(3, false, Duration::ZERO);
        assert_eq!(round(&mut activity, true), (vec![0, 1], vec![2]));
        assert_eq!(round(&mut activity, true), (vec![0, 2], vec![1]));
    }

    #[test]
    fn busy_rounds_look_up_all_of_a_few_queues_and_take_many_in_rotation() {
        let mut few = idle(3);
        let mut many = idle(65);
        for lookups in [1..33, 33..65, 1..33] {
            few.mark_ready(1);
            assert_eq!(round(&mut few, false), (vec![1], vec![0, 2]));
            many.mark_ready(0);
            assert_eq!(round(&mut many, false), (vec![0], lookups.collect()));
        }
    }

    #[test]
    fn a_due_time_ends_the_wait_and_leads_to_a_claim() {
        let mut activity = idle(3);
        activity.record_claim(0, with_times(Some(Duration::MAX), None));
        activity.record_claim(1, with_times(Some(POLL / 4), None));
        assert!((POLL / 8..=POLL / 4).contains(&activity.max_wait()));
        activity.record_claim(2, with_times(Some(POLL), Some(Duration::ZERO)));
        assert_eq!(activity.max_wait(), Duration::ZERO);
        assert_eq!(round(&mut activity, true), (vec![2], vec![]));
    }

    #[test]
    fn a_lookup_keeps_the_times_from_a_claim() {
        let mut activity = idle(1);
        activity.record_claim(0, with_times(None, Some(POLL / 4)));
        assert_eq!(round(&mut activity, false), (vec![], vec![0]));
        assert!(activity.max_wait() <= POLL / 4);
    }

    #[test]
    fn only_the_earliest_due_times_are_handed_over() {
        let mut activity = idle(10);
        activity.record_claim(0, with_times(None, Some(POLL / 100)));
        for position in 1..10 {
            activity.record_claim(position, with_times(Some(POLL / u32::try_from(position).unwrap()), None));
        }
        assert_eq!(activity.take_watched(), [9, 8, 7, 6]);
    }

    #[test]
    fn a_queue_whose_claim_failed_is_retried_after_a_wait() {
        let mut activity = idle(3);
        activity.record_claim(1, QueueActivity::after_failure());
        assert!(!activity.has_ready());
        assert_eq!(round(&mut activity, true), (vec![1], vec![]));
    }
}
