//! Measures how long this worker has been in contact with the store without a gap.
//!
//! During an outage no worker can renew a lease or send a heartbeat. The first worker that claims afterwards
//! must not conclude that the others died. So a worker reclaims tasks only after a heartbeat timeout of
//! contact without a gap. By then every live worker has renewed its leases.
//!
//! The same contact tells a timer that is only late from one that has lapsed during an outage.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::Store;
use dtq_core::types::{QueueName, Timestamp};

/// The least contact that permits reclaiming, even if the heartbeat timeout is shorter. Every live worker reconnects
/// within this time.
const RECONNECT_TIME: Duration = Duration::from_secs(2);

/// The period of successful heartbeats without a gap, in the store's time. Each queue has its own, because the nodes of
/// a cluster have their own outages and clocks.
#[derive(Debug)]
pub(crate) struct StoreContact {
    heartbeat_timeout: Duration,
    spans: Mutex<HashMap<QueueName, Span>>,
}

#[derive(Debug, Clone, Copy)]
struct Span {
    first: Timestamp,
    latest: Timestamp,
    /// `None` while the queue is paused.
    served_since: Option<Timestamp>,
}

impl StoreContact {
    /// Creates the state of a worker that has not reached the store yet.
    pub(crate) fn new(heartbeat_timeout: Duration) -> Self {
        Self { heartbeat_timeout, spans: Mutex::default() }
    }

    /// Records a successful heartbeat at this time of the store. Returns true if a new contact begins. The
    /// caller then renews the queue's leases, because some may have expired during the outage.
    pub(crate) fn heartbeat_at(&self, queue: &QueueName, at: Timestamp) -> bool {
        let mut spans = lock(&self.spans);
        if let Some(span) = spans.get_mut(queue) {
            // If the store's clock went back, this is another server.
            let continues = span.latest <= at && at <= span.latest.plus(self.longest_gap());
            if continues {
                span.latest = at;
                return false;
            }
        }
        spans.insert(queue.clone(), Span { first: at, latest: at, served_since: Some(at) });
        true
    }

    /// Ends the contact with a queue after a failed claim or renewal, if the store has locks that heartbeats do not
    /// need. Such a lock may have stopped the renewals of all workers.
    pub(crate) fn record_failure(&self, queue: &QueueName, store: &dyn Store) {
        if store.location().has_remote_locks {
            lock(&self.spans).remove(queue);
        }
    }

    /// Records whether a claim has found the queue paused.
    pub(crate) fn record_claim(&self, queue: &QueueName, is_paused: bool) {
        if let Some(span) = lock(&self.spans).get_mut(queue) {
            span.served_since = if is_paused { None } else { span.served_since.or(Some(span.latest)) };
        }
    }

    /// Returns since when this worker has been serving a queue without an outage or a pause.
    pub(crate) fn served_since(&self, queue: &QueueName, now: Timestamp) -> Option<Timestamp> {
        lock(&self.spans).get(queue).filter(|span| now <= span.latest.plus(self.longest_gap()))?.served_since
    }

    /// Returns the store's time until which this worker may reclaim tasks, or `None` if the contact is too
    /// short. A claim that arrives later may have been delayed by an outage.
    pub(crate) fn reclaims_until(&self, queue: &QueueName) -> Option<Timestamp> {
        let Span { first, latest, .. } = *lock(&self.spans).get(queue)?;
        let long_enough = latest.since(first) >= self.heartbeat_timeout.max(RECONNECT_TIME);
        if long_enough { Some(latest.plus(self.longest_gap())) } else { None }
    }

    /// Returns the longest gap between two heartbeats of one contact. After a longer gap, the leases
    /// of other workers may have expired.
    fn longest_gap(&self) -> Duration {
        self.heartbeat_timeout / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(second: i64) -> Timestamp {
        Timestamp::from_millis(second * 1000)
    }

    /// The contact of a worker with default settings, after heartbeats at these seconds.
    fn after(heartbeats: impl IntoIterator<Item = i64>) -> StoreContact {
        let contact = StoreContact::new(Duration::from_secs(8));
        for at in heartbeats {
            contact.heartbeat_at(&QueueName::default(), second(at));
        }
        contact
    }

    #[test]
    fn a_worker_reclaims_after_a_heartbeat_timeout_of_contact_and_until_its_heartbeats_stop() {
        assert_eq!(after([]).reclaims_until(&QueueName::default()), None);
        assert_eq!(after([100, 102, 104, 106]).reclaims_until(&QueueName::default()), None);
        assert_eq!(after([100, 102, 104, 106, 108]).reclaims_until(&QueueName::default()), Some(second(112)));
    }

    #[test]
    fn contact_begins_again_after_an_outage_and_on_a_server_whose_clock_shows_less() {
        let long = || (100..200).step_by(2);
        for back in [225, 260, 50] {
            assert_eq!(
                after(long().chain((back..=back + 6).step_by(2))).reclaims_until(&QueueName::default()),
                None,
                "{back}"
            );
            assert_eq!(
                after(long().chain((back..=back + 8).step_by(2))).reclaims_until(&QueueName::default()),
                Some(second(back + 12)),
                "{back}"
            );
        }
    }

    #[test]
    fn a_queue_is_served_since_its_last_outage_or_pause() {
        let queue = QueueName::default();
        let contact = after([50, 100, 102]);
        assert_eq!(contact.served_since(&queue, second(103)), Some(second(100)));
        assert_eq!(contact.served_since(&queue, second(110)), None, "the worker was frozen");

        contact.record_claim(&queue, true);
        contact.heartbeat_at(&queue, second(104));
        assert_eq!(contact.served_since(&queue, second(104)), None);
        contact.record_claim(&queue, false);
        assert_eq!(contact.served_since(&queue, second(105)), Some(second(104)));
    }

    #[test]
    fn with_short_timeouts_other_workers_have_two_seconds_to_reconnect() {
        let contact = StoreContact::new(Duration::from_millis(400));
        for tenth in 0..=19 {
            assert_eq!(contact.heartbeat_at(&QueueName::default(), Timestamp::from_millis(tenth * 100)), tenth == 0);
            assert_eq!(contact.reclaims_until(&QueueName::default()), None);
        }
        assert!(!contact.heartbeat_at(&QueueName::default(), second(2)));
        assert_eq!(contact.reclaims_until(&QueueName::default()), Some(Timestamp::from_millis(2200)));
    }
}
