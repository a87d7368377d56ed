//! Registers and wakes waiting calls.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use dtq_core::internal::lock;
use dtq_core::types::QueueName;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

/// What a committed transaction changed for waiting calls.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The queues whose waiting calls must be woken.
    pub(crate) queues: Vec<(QueueName, Wake)>,
    /// The queues in which a resumption became ready or got a due time.
    pub(crate) resumptions: Vec<QueueName>,
    /// True if events were written.
    pub(crate) events: bool,
    /// True if the cancellation of a running task was requested.
    pub(crate) cancellations: bool,
}

/// Which waiting calls of a queue to wake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wake {
    /// This many calls, one for each ready task.
    Some(u64),
    /// All calls, because a due time or a limit of the queue changed.
    All,
}

/// The notifications of one queue.
#[derive(Debug, Default)]
struct Notifiers {
    /// Wakes one call: a task is ready.
    ready: Arc<Notify>,
    /// Wakes all calls: they must check the queue again.
    changed: Arc<Notify>,
    /// Wakes all calls that wait for resumptions.
    resumed: Arc<Notify>,
}

/// Why a waiting call was woken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WakeReason {
    /// A task is ready in the queue at this position, and no other call was woken for it.
    Task(usize),
    /// The state of the queue changed.
    Change,
}

type Registration = Pin<Box<OwnedNotified>>;

/// A registered call. It receives notifications even before it is awaited.
pub(crate) struct Listener {
    ready: Vec<Registration>,
    changed: Vec<Registration>,
}

impl Listener {
    /// Waits for a notification.
    pub(crate) async fn notified(mut self) -> WakeReason {
        poll_fn(|context| self.poll(context)).await
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<WakeReason> {
        let mut first_notified = |notifiers: &mut [Registration]| {
            notifiers.iter_mut().position(|notifier| notifier.as_mut().poll(context).is_ready())
        };
        if let Some(position) = first_notified(&mut self.ready) {
            Poll::Ready(WakeReason::Task(position))
        } else if first_notified(&mut self.changed).is_some() {
            Poll::Ready(WakeReason::Change)
        } else {
            Poll::Pending
        }
    }
}

/// Wakes the waiting calls of one store in this process.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// An entry for each queue that a call has waited for.
    queues: Mutex<HashMap<QueueName, Notifiers>>,
    /// Notifies of new events.
    pub(crate) logged: Notify,
    /// Notifies of requested cancellations.
    pub(crate) cancellations: Notify,
    watchers: AtomicUsize,
    checking: AtomicBool,
}

impl Waiters {
    /// Wakes the calls that a transaction affects.
    pub(crate) fn notify(&self, changes: &Changes) {
        for (queue, wake) in &changes.queues {
            self.notify_queue(queue, *wake);
        }
        for queue in &changes.resumptions {
            lock(&self.queues).get(queue).inspect(|notifiers| notifiers.resumed.notify_waiters());
        }
        if changes.events {
            self.logged.notify_waiters();
        }
        if changes.cancellations {
            self.cancellations.notify_waiters();
        }
    }

    /// Wakes all waiting calls.
    pub(crate) fn notify_all(&self) {
        lock(&self.queues).values().for_each(|notifiers| notifiers.changed.notify_waiters());
        self.logged.notify_waiters();
        self.cancellations.notify_waiters();
    }

    fn notify_queue(&self, queue: &QueueName, wake: Wake) {
        let queues = lock(&self.queues);
        let Some(notifiers) = queues.get(queue) else { return };
        match wake {
            Wake::Some(count) => (0..count).for_each(|_| notifiers.ready.notify_one()),
            Wake::All => notifiers.changed.notify_waiters(),
        }
    }

    /// Registers a call for notifications of these queues from now on.
    pub(crate) fn listen(&self, names: &[QueueName]) -> Listener {
        let mut queues = lock(&self.queues);
        let register_queue = |name: &QueueName| {
            let notifiers = queues.entry(name.clone()).or_default();
            (register(&notifiers.ready), register(&notifiers.changed))
        };
        let (ready, changed) = names.iter().map(register_queue).unzip();
        Listener { ready, changed }
    }

    /// Like [`Self::listen`], for a call that waits for resumptions.
    pub(crate) fn listen_for_resumptions(&self, names: &[QueueName]) -> Listener {
        let mut queues = lock(&self.queues);
        let register_queue = |name: &QueueName| {
            let notifiers = queues.entry(name.clone()).or_default();
            [register(&notifiers.resumed), register(&notifiers.changed)]
        };
        Listener { ready: Vec::new(), changed: names.iter().flat_map(register_queue).collect() }
    }

    /// Registers a waiting call until the guard is dropped.
    pub(crate) fn watch(&self) -> Watcher<'_> {
        self.watchers.fetch_add(1, Ordering::SeqCst);
        Watcher(self)
    }

    /// Returns true while the writer checks for commits of other processes.
    pub(crate) fn is_checking(&self) -> bool {
        self.checking.load(Ordering::SeqCst)
    }

    /// Returns true if calls are waiting, so that the writer must check for commits of other processes. After false,
    /// the next waiting call must request the checks.
    pub(crate) fn continue_checks(&self) -> bool {
        // The order matters: a call that registers after this load sees that no checks are running.
        self.checking.store(false, Ordering::SeqCst);
        let watched = self.watchers.load(Ordering::SeqCst) > 0;
        self.checking.store(watched, Ordering::SeqCst);
        watched
    }
}

/// Registers for notifications from now on. Skips a stored notification from a time without waiting calls, because the
/// caller checks the store after this.
fn register(notifier: &Arc<Notify>) -> Registration {
    loop {
        let mut changes = Box::pin(Arc::clone(notifier).notified_owned());
        if !changes.as_mut().enable() {
            return changes;
        }
    }
}

/// A registered waiting call.
pub(crate) struct Watcher<'a>(&'a Waiters);

impl Drop for Watcher<'_> {
    fn drop(&mut self) {
        self.0.watchers.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn queue(name: &str) -> QueueName {
        QueueName::new(name).unwrap()
    }

    fn woken(listener: &mut Listener) -> Option<WakeReason> {
        poll_fn(|context| listener.poll(context)).now_or_never()
    }

    fn notify(signals: &Waiters, name: &str, wake: Wake) {
        signals.notify(&Changes { queues: vec![(queue(name), wake)], ..Changes::default() });
    }

    #[test]
    fn one_ready_task_wakes_one_waiting_call_of_its_queue() {
        let signals = Waiters::default();
        let mut others = signals.listen(&[queue("b")]);
        let mut waiters = [signals.listen(&[queue("a"), queue("b")]), signals.listen(&[queue("a")])];
        notify(&signals, "a", Wake::Some(1));
        assert_eq!(waiters.iter_mut().filter_map(woken).collect::<Vec<_>>(), [WakeReason::Task(0)]);
        assert_eq!(woken(&mut others), None);
    }

    #[test]
    fn a_dropped_call_passes_its_notification_on() {
        let signals = Waiters::default();
        let first = signals.listen(&[queue("a")]);
        let mut second = signals.listen(&[queue("a")]);
        notify(&signals, "a", Wake::Some(1));
        assert_eq!(woken(&mut second), None);
        drop(first);
        assert_eq!(woken(&mut second), Some(WakeReason::Task(0)));
    }

    #[test]
    fn old_notifications_wake_no_call_and_a_change_wakes_all() {
        let signals = Waiters::default();
        drop(signals.listen(&[queue("a")]));
        notify(&signals, "a", Wake::Some(3));
        let mut waiters = [signals.listen(&[queue("a")]), signals.listen(&[queue("a")])];
        assert!(waiters.iter_mut().all(|listener| woken(listener).is_none()));
        notify(&signals, "a", Wake::All);
        assert!(waiters.iter_mut().all(|listener| woken(listener) == Some(WakeReason::Change)));
    }

    #[test]
    fn a_new_call_is_counted_or_sees_that_no_checks_run() {
        let signals = Waiters::default();
        assert!(!signals.continue_checks() && !signals.is_checking());
        let watcher = signals.watch();
        assert!(signals.continue_checks() && signals.is_checking());
        drop(watcher);
        assert!(!signals.continue_checks() && !signals.is_checking());
    }
}
