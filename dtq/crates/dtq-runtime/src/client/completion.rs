//! Waits for tasks to finish or to change. One reader of the event log serves all waiters of a client on one Tokio
//! runtime. A reader on another runtime would not do, because that runtime may idle or end.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use dtq_core::internal::simulation::in_process;
use dtq_core::internal::{backoff, boxed, lock, sorted_distinct};
use dtq_core::store::{EventQuery, ReportQuery, Reported, Result, Store};
use dtq_core::types::{Event, EventCursor, EventKind, QueueName, Record, Status, TaskId};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tokio::runtime::{self, Handle};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio::time::error::Elapsed;

use super::report_reader::{Backlog, ReportReader};

/// How often a waiter reads the task's record without an event: first after 20 s, then less and less often. This limits
/// the delay when an event is lost, which happens only when the log is trimmed faster than it is read.
const FIRST_CHECK_INTERVAL: Duration = Duration::from_secs(20);
pub(super) const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The pause after a read has failed.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// How long one read of the event log waits for events.
const READ_WAIT: Duration = Duration::from_secs(2);

/// What the waiters for one task share. They are notified whenever they must read its record again.
#[derive(Debug, Default)]
struct Notice {
    /// How the task ended.
    ended: Option<Status>,
    /// True if a waiter is interested in all events, and not only in the end.
    is_watched: bool,
    /// The read of the record since the last notification. Any watcher that waits for it drives it.
    record: OnceLock<RecordRead>,
}

impl Notice {
    fn forget_record(&mut self) {
        self.record.take();
    }
}

type RecordRead = Shared<BoxFuture<'static, Result<Option<Arc<Record>>>>>;

type Waiters = HashMap<TaskId, watch::Sender<Notice>>;

pub(super) struct CompletionWatcher {
    store: Arc<dyn Store>,
    by_runtime: Mutex<HashMap<runtime::Id, Weak<WatcherState>>>,
}

/// The state of one runtime, which its waiters and its reader own.
struct WatcherState {
    store: Arc<dyn Store>,
    state: Mutex<State>,
    /// Notified when a waiter subscribes to a queue that the reader does not cover yet.
    queue_added: Notify,
    reports: ReportReader,
}

#[derive(Default)]
struct State {
    waiters: Waiters,
    /// The queues that the reader is reading. Only a waiter for another queue interrupts the read, because that closes
    /// its connection.
    queues: Vec<QueueName>,
    /// The number of the running reader, if there is one.
    reader: Option<u64>,
    readers_started: u64,
}

impl CompletionWatcher {
    pub(super) fn new(store: Arc<dyn Store>) -> Self {
        Self { store, by_runtime: Mutex::default() }
    }

    fn of_this_runtime(&self) -> Arc<WatcherState> {
        let runtime = Handle::current().id();
        let mut states = lock(&self.by_runtime);
        if let Some(shared) = states.get(&runtime).and_then(Weak::upgrade) {
            return shared;
        }
        let store = self.store.clone();
        let reports = ReportReader::new(store.clone());
        let shared = Arc::new(WatcherState { store, state: Mutex::default(), queue_added: Notify::new(), reports });
        states.retain(|_, other| other.strong_count() > 0);
        states.insert(runtime, Arc::downgrade(&shared));
        shared
    }

    /// Like [`Self::subscribe`], for all events of a task.
    pub(super) fn subscribe_to_all(&self, id: &TaskId) -> Waiter {
        let waiter = self.subscribe(id);
        waiter.sender.send_if_modified(|notice| {
            notice.is_watched = true;
            false
        });
        waiter
    }

    /// Subscribes to the end of a task. Must be called within a tokio runtime.
    pub(super) fn subscribe(&self, id: &TaskId) -> Waiter {
        let shared = self.of_this_runtime();
        let mut state = lock(&shared.state);
        let is_new_queue = !state.queues.contains(id.queue());
        let sender = state.waiters.entry(id.clone()).or_default().clone();
        let receiver = sender.subscribe();
        if state.reader.is_none() {
            state.readers_started += 1;
            state.reader = Some(state.readers_started);
            let guard = ReaderGuard { shared: shared.clone(), number: state.readers_started };
            // A runtime that is shutting down drops the task at once, and the guard then takes the lock.
            drop(state);
            tokio::spawn(in_process(boxed(async move { read(&guard.shared).await })));
        } else {
            drop(state);
            if is_new_queue {
                shared.queue_added.notify_one();
            }
        }
        Waiter { sender, receiver, id: id.clone(), shared, own_checks: 0 }
    }
}

impl WatcherState {
    /// Returns the queues with waiters. When there are none, the reader ends.
    fn watched(&self) -> Vec<QueueName> {
        let mut state = lock(&self.state);
        let queues = sorted_distinct(state.waiters.keys().map(|id| id.queue().clone()));
        if queues.is_empty() {
            state.reader = None;
        }
        state.queues.clone_from(&queues);
        queues
    }

    fn notify(&self, events: &[Event]) {
        let state = lock(&self.state);
        for event in events {
            let Some(waiter) = event.task.as_ref().and_then(|id| state.waiters.get(id)) else { continue };
            let ended = terminal_status(event.kind);
            waiter.send_if_modified(|notice| {
                notice.ended = ended.or(notice.ended);
                notice.forget_record();
                ended.is_some() || notice.is_watched
            });
        }
    }

    /// Makes the waiters of all other queues check their records: tasks that ended before the first read are in no
    /// later event.
    fn request_checks(&self, covered: &[QueueName]) {
        for (id, waiter) in &lock(&self.state).waiters {
            if !covered.contains(id.queue()) {
                waiter.send_modify(Notice::forget_record);
            }
        }
    }
}

/// Marks the reader as ended, also when its runtime is shut down during a read. Another reader may run by then.
struct ReaderGuard {
    shared: Arc<WatcherState>,
    number: u64,
}

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        let mut state = lock(&self.shared.state);
        if state.reader == Some(self.number) {
            state.reader = None;
        }
    }
}

/// Follows the event logs of the watched queues, until no waiter is left.
async fn read(shared: &WatcherState) {
    let mut after = EventCursor::end();
    let mut covered = Vec::new();
    loop {
        let queues = shared.watched();
        if queues.is_empty() {
            return;
        }
        // The first read of a queue only finds the end of its event log.
        let is_first_read = queues != covered;
        let wait = if is_first_read { Duration::ZERO } else { READ_WAIT };
        let query = EventQuery::new(queues.clone(), after.clone()).wait(wait);
        let page = tokio::select! {
            biased;
            page = shared.store.events(query) => page,
            () = shared.queue_added.notified() => continue,
        };
        match page {
            Ok(page) => {
                shared.notify(&page.events);
                after = page.next;
                if is_first_read {
                    shared.request_checks(&covered);
                    covered = queues;
                }
            }
            Err(_) => {
                // The waiters report the outage when they check the record. The next successful read makes them check
                // again.
                covered.clear();
                shared.request_checks(&covered);
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

fn terminal_status(kind: EventKind) -> Option<Status> {
    match kind {
        EventKind::Succeeded => Some(Status::Succeeded),
        EventKind::Failed => Some(Status::Failed),
        EventKind::DeadLettered => Some(Status::DeadLettered),
        EventKind::Cancelled => Some(Status::Cancelled),
        EventKind::Expired => Some(Status::Expired),
        _ => None,
    }
}

/// The subscription of one waiter.
pub(super) struct Waiter {
    sender: watch::Sender<Notice>,
    receiver: watch::Receiver<Notice>,
    id: TaskId,
    shared: Arc<WatcherState>,
    /// How often the waiter checked the record without an event.
    own_checks: u32,
}

impl Waiter {
    /// Returns how the task ended, if an event reported it.
    pub(super) fn status(&mut self) -> Option<Status> {
        self.receiver.borrow_and_update().ended
    }

    /// Returns the task's record. The watchers of a task share one read for each notification.
    pub(super) async fn record(&mut self) -> Result<Option<Arc<Record>>> {
        let (store, id) = (self.shared.store.clone(), self.id.clone());
        let read = async move { Ok(store.get(&id).await?.map(Arc::new)) };
        let read = self.receiver.borrow_and_update().record.get_or_init(|| read.boxed().shared()).clone();
        let record = read.await;
        if !matches!(&record, Ok(Some(record)) if !record.status.is_terminal()) {
            // A later watcher would end with this result before an event could correct it.
            self.sender.send_if_modified(|notice| {
                notice.forget_record();
                false
            });
        }
        record
    }

    /// Waits for a notification. At `check_at`, it sends one to all watchers of the task.
    pub(super) async fn record_may_have_changed(&mut self, check_at: Instant) {
        if tokio::time::timeout_at(check_at, self.receiver.changed()).await.is_err() {
            self.sender.send_modify(Notice::forget_record);
        }
    }

    /// Reads reports together with the other watchers on this runtime.
    pub(super) fn read_reports(
        &self,
        query: ReportQuery,
        backlog: Backlog,
    ) -> impl Future<Output = Result<Reported>> + use<> {
        let shared = self.shared.clone();
        async move { shared.reports.read(query, backlog).await }
    }

    /// Waits until an event reports the end of the task, the next check is due, or the deadline passes.
    pub(super) async fn changed(&mut self, deadline: Option<Instant>) {
        let pause =
            backoff::exponential_pause(FIRST_CHECK_INTERVAL, MAX_CHECK_INTERVAL, self.own_checks, fastrand::f64());
        if self.changed_within(pause, deadline).await.is_err() {
            self.own_checks = self.own_checks.saturating_add(1);
        }
    }

    /// Waits like [`Waiter::changed`], but one second at most, for an event that is about to arrive.
    pub(super) async fn changed_soon(&mut self, deadline: Option<Instant>) {
        // The caller checks the record in either case.
        let _ = self.changed_within(PAUSE, deadline).await;
    }

    async fn changed_within(&mut self, pause: Duration, deadline: Option<Instant>) -> Result<(), Elapsed> {
        let again = Instant::now() + pause;
        let until = deadline.map_or(again, |deadline| deadline.min(again));
        // The inner result is never an error, because this waiter has a sender.
        tokio::time::timeout_at(until, self.receiver.changed()).await.map(drop)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut state = lock(&self.shared.state);
        // This receiver is still counted: a count of one means that there is no other waiter.
        if state.waiters.get(&self.id).is_some_and(|sender| sender.receiver_count() <= 1) {
            state.waiters.remove(&self.id);
        }
    }
}
