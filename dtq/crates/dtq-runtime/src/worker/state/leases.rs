//! The leases of the running tasks. The renewal thread renews them and cancels the handlers of lost ones.
//!
//! A cancellation also takes effect through a renewal: when the worker learns of a request, it renews that lease at
//! once, and the store's reply says whether to cancel the handler.
//!
//! A Redis failover can lose a claim and deliver the same entry again. Both leases then have the same [`Lease::grant`],
//! and the later one replaces the earlier one.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::types::{Lease, QueueName, RunningTask, TaskId, Timestamp, WorkerInfo};
use dtq_core::{build, store};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::worker::state::isolation::IsolationGuard;

#[derive(Debug)]
struct OwnedLease {
    lease: Lease,
    /// The task's name and the start of its attempt; `None` if the worker does not know the task.
    started: Option<(&'static str, Timestamp)>,
    /// When the last renewal began; `None` if the lease must be renewed at once.
    renewed: Option<Instant>,
    /// True if the worker lets the lease expire.
    is_abandoned: bool,
    token: CancellationToken,
    /// The reason, if cancellation of the task was requested.
    cancelled: Option<String>,
    /// Set while a suspect keeps the others waiting.
    isolation: Option<IsolationGuard>,
}

/// The leases that a worker owns.
#[derive(Debug, Default)]
pub(crate) struct OwnedLeases {
    state: Mutex<State>,
    /// Notified when the first lease is added.
    first_added: Notify,
    /// Notified when a lease must be renewed at once.
    urgent: Notify,
    /// Changes when a handler is cancelled.
    cancellations: watch::Sender<()>,
}

/// A hasher without random keys, so that a simulation visits the leases in a repeatable order.
type FixedHasher = BuildHasherDefault<DefaultHasher>;

#[derive(Debug, Default)]
struct State {
    /// The latest lease for each [`Lease::grant`]. A task can have two entries: after a snooze, it may be claimed again
    /// before this worker has removed the first lease.
    leases: HashMap<u64, OwnedLease, FixedHasher>,
    /// Tasks whose cancellation was requested, and when. The reply of the claim that delivers one may still be pending.
    cancelled: HashMap<TaskId, Instant>,
}

impl State {
    fn get(&mut self, lease: &Lease) -> Option<&mut OwnedLease> {
        self.leases.get_mut(&lease.grant).filter(|owned| owned.lease == *lease)
    }

    fn remove(&mut self, lease: &Lease) -> Option<OwnedLease> {
        self.get(lease)?;
        self.leases.remove(&lease.grant)
    }

    fn all(&self) -> impl Iterator<Item = &Lease> {
        self.leases.values().map(|owned| &owned.lease)
    }
}

/// An upper bound for the time until the reply of a claim arrives.
const MAX_CLAIM_TIME: Duration = Duration::from_secs(30);

impl OwnedLeases {
    /// Adds a lease, and returns the cancellation token for its handler.
    ///
    /// An earlier lease with the same [`Lease::grant`] is replaced, and its handler is cancelled.
    pub(crate) fn add(
        &self,
        lease: Lease,
        started: Option<(&'static str, Timestamp)>,
        isolation: Option<IsolationGuard>,
    ) -> CancellationToken {
        let token = CancellationToken::new();
        let mut state = lock(&self.state);
        let renewed = if state.cancelled.contains_key(&lease.task_id) {
            // The cancellation request arrived before the reply to the claim.
            self.urgent.notify_one();
            None
        } else {
            Some(Instant::now())
        };
        let owned = OwnedLease {
            lease,
            started,
            renewed,
            is_abandoned: false,
            token: token.clone(),
            cancelled: None,
            isolation,
        };
        if let Some(superseded) = state.leases.insert(owned.lease.grant, owned) {
            superseded.token.cancel();
            self.cancellations.send_replace(());
        }
        if state.leases.len() == 1 {
            self.first_added.notify_one();
        }
        token
    }

    /// Requests the renewal of these leases at once, because the reply says whether the task was cancelled.
    pub(crate) fn renew_at_once(&self, which: impl Fn(&Lease) -> bool) {
        let mut state = lock(&self.state);
        for owned in state.leases.values_mut() {
            if which(&owned.lease) {
                owned.renewed = None;
            }
        }
        self.urgent.notify_one();
    }

    /// Renews the leases of tasks whose cancellation was requested at once. A lease that is added later is
    /// included.
    pub(crate) fn cancel_requested(&self, tasks: Vec<TaskId>) {
        let now = Instant::now();
        let tasks = HashSet::<_>::from_iter(tasks);
        let mut state = lock(&self.state);
        state.cancelled.retain(|_, requested| now.duration_since(*requested) < MAX_CLAIM_TIME);
        state.cancelled.extend(tasks.iter().map(|task| (task.clone(), now)));
        drop(state);
        self.renew_at_once(|lease| tasks.contains(&lease.task_id));
    }

    /// Waits until a lease must be renewed at once. Only one caller may wait at a time.
    pub(crate) async fn urgent(&self) {
        self.urgent.notified().await;
    }

    /// Returns the leases that were not renewed for `age`, or must be renewed at once, outside of the queues in
    /// `except`. The caller renews them now.
    pub(crate) fn take_due(&self, age: Duration, now: Instant, except: &HashSet<QueueName>) -> Vec<Lease> {
        let mut state = lock(&self.state);
        let mut due = Vec::new();
        for owned in state.leases.values_mut() {
            let is_due = owned.renewed.is_none_or(|renewed| now - renewed >= age);
            if !is_due || owned.is_abandoned || except.contains(owned.lease.task_id.queue()) {
                continue;
            }
            owned.renewed = Some(now);
            // A guard has no timer of its own, so it ends with a renewal.
            owned.isolation.take_if(|guard| guard.has_expired(now));
            due.push(owned.lease.clone());
        }
        due
    }

    /// Stops renewing a lease. It stays listed, because its task would otherwise look like a lost delivery.
    pub(crate) fn abandon(&self, lease: &Lease) {
        if let Some(owned) = lock(&self.state).get(lease) {
            owned.is_abandoned = true;
        }
    }

    /// Removes a settled lease.
    pub(crate) fn remove(&self, lease: &Lease) {
        lock(&self.state).remove(lease);
    }

    /// Sends writes to the store, and returns a reply for each. Those with a superseded lease are not sent, and get
    /// `refusal`.
    ///
    /// The store cannot tell such a lease from the later one, which may even belong to another task.
    pub(crate) async fn unless_superseded<W: Clone, R: Copy, F: Future<Output = store::Result<Vec<R>>>>(
        &self,
        writes: &[W],
        lease_of: impl Fn(&W) -> &Lease,
        refusal: R,
        send: impl FnOnce(Vec<W>) -> F,
    ) -> store::Result<Vec<R>> {
        let superseded: Vec<_> =
            (0..writes.len()).filter(|&index| self.is_superseded(lease_of(&writes[index]))).collect();
        let mut current = writes.to_vec();
        for &index in superseded.iter().rev() {
            current.remove(index);
        }

        let mut replies = send(current).await?;
        for index in superseded {
            replies.insert(index.min(replies.len()), refusal);
        }
        Ok(replies)
    }

    fn is_superseded(&self, lease: &Lease) -> bool {
        lock(&self.state).leases.get(&lease.grant).is_some_and(|owned| owned.lease != *lease)
    }

    /// Cancels the handler of a task whose cancellation was requested.
    pub(crate) fn cancel(&self, lease: &Lease, reason: String) {
        if let Some(owned) = lock(&self.state).get(lease) {
            owned.cancelled.get_or_insert(reason);
            owned.token.cancel();
            self.cancellations.send_replace(());
        }
    }

    /// Removes a lost lease and cancels its handler. The store rejects all changes with this lease.
    pub(crate) fn lost(&self, lease: &Lease) {
        if let Some(owned) = lock(&self.state).remove(lease) {
            owned.token.cancel();
            self.cancellations.send_replace(());
        }
    }

    /// Waits until a lease of a running handler is lost or superseded.
    pub(crate) async fn wait_until_one_is_lost(&self, leases: &[&Lease]) {
        let mut changes = self.cancellations();
        while leases.iter().all(|lease| lock(&self.state).get(lease).is_some()) {
            let _ = changes.changed().await;
        }
    }

    /// Returns a receiver that changes when a handler is cancelled.
    pub(crate) fn cancellations(&self) -> watch::Receiver<()> {
        self.cancellations.subscribe()
    }

    /// Returns the reason if cancellation of the task was requested.
    pub(crate) fn cancellation(&self, lease: &Lease) -> Option<String> {
        lock(&self.state).get(lease)?.cancelled.clone()
    }

    /// Returns the number of owned leases.
    pub(crate) fn count(&self) -> usize {
        lock(&self.state).leases.len()
    }

    /// Waits until the worker owns a lease. Only one caller may wait at a time.
    pub(crate) async fn wait_for_any(&self) {
        while self.count() == 0 {
            self.first_added.notified().await;
        }
    }

    /// Returns the leases of one queue.
    pub(crate) fn of_queue(&self, queue: &QueueName) -> Vec<Lease> {
        lock(&self.state).all().filter(|lease| lease.task_id.queue() == queue).cloned().collect()
    }

    /// Returns the tasks that have been running for the longest time, the longest first.
    pub(crate) fn longest(&self) -> Vec<RunningTask> {
        let state = lock(&self.state);
        let started = state.leases.values().filter_map(|owned| Some((owned.started?, &owned.lease.task_id)));
        let mut oldest: BinaryHeap<_> = started.map(|((task, since), id)| Reverse((since, id, task))).collect();
        let first = std::iter::from_fn(|| oldest.pop()).take(WorkerInfo::MAX_LONGEST);
        first
            .map(|Reverse((since, id, task))| build!(RunningTask { id: id.clone(), task: task.to_owned(), since }))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use dtq_core::types::Priority;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn lease(number: u64, token: &str) -> Lease {
        let task = TaskId::new(QueueName::default(), Priority::default(), 0, number);
        Lease::new(task, 1, token.to_owned(), number)
    }

    #[tokio::test]
    async fn a_task_that_was_cancelled_before_its_lease_was_added_is_renewed_at_once() {
        let owned = OwnedLeases::default();
        let [first, second, third] = [1, 2, 3].map(|number| lease(number, ""));
        owned.add(first.clone(), None, None);
        owned.add(third, None, None);
        owned.cancel_requested(vec![first.task_id.clone(), second.task_id.clone()]);
        owned.urgent().await;
        assert_eq!(owned.take_due(HOUR, Instant::now(), &HashSet::new()), [first]);
        owned.add(second.clone(), None, None);
        owned.urgent().await;
        assert_eq!(owned.take_due(HOUR, Instant::now(), &HashSet::new()), [second]);
        assert_eq!(
            (
                owned.take_due(HOUR, Instant::now(), &HashSet::new()).len(),
                owned.take_due(Duration::ZERO, Instant::now(), &HashSet::new()).len()
            ),
            (0, 3)
        );
    }

    #[test]
    fn the_five_oldest_attempts_are_the_longest() {
        let owned = OwnedLeases::default();
        for (number, start) in (0..).zip([7, 3, 9, 1, 8, 2, 5]) {
            owned.add(lease(number, ""), Some(("a", Timestamp::from_millis(start))), None);
        }
        assert!(owned.longest().iter().map(|task| task.since.as_millis()).eq([1, 2, 3, 5, 7]));
    }

    #[test]
    fn a_lease_supersedes_an_earlier_one_with_the_same_grant() {
        let owned = OwnedLeases::default();
        let first = owned.add(lease(1, "first"), None, None);
        let second = owned.add(lease(1, "second"), None, None);
        assert!(first.is_cancelled() && owned.is_superseded(&lease(1, "first")));
        assert!(!second.is_cancelled() && !owned.is_superseded(&lease(1, "second")));
        owned.remove(&lease(1, "first"));
        assert_eq!(owned.take_due(Duration::ZERO, Instant::now(), &HashSet::new()), [lease(1, "second")]);
    }
}
