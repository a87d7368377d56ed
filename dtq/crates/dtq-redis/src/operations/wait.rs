//! Waits for ready tasks without polling.
//!
//! When tasks of a queue may be ready, the queue's `wake` set has one member: the notification. For each set of queues
//! that this handle waits for, a watcher task pops it with BZPOPMIN on its own connection. The watcher passes it to one
//! waiting call. The cost of that command grows with its keys, so a watcher has at most [`MAX_QUEUES`]. On a cluster,
//! it has one.
//!
//! The watcher repeats the command at least every ten seconds, and stops when no call is waiting. The command continues
//! when a call times out, because servers end a block up to 100 ms late. A notification without a waiting call is
//! returned to the server.
//!
//! Tasks that some workers do not know have their own notification, `others`. A worker that finds only such tasks
//! ignores it for a second, so that another worker can take it. Resumptions have their own notification and their own
//! watchers.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dtq_core::internal::{boxed, lock, sorted_distinct};
use dtq_core::store::{ClaimKind, Result, StoreError, WaitRequest};
use dtq_core::types::QueueName;
use futures_util::future::select_all;
use redis::{Cmd, Value};
use tokio::runtime::{self, Handle};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;

use crate::connection::router::Router;
use crate::connection::timeout_seconds;
use crate::key_names::Keys;
use crate::reply;

const OPERATION: &str = "wait";
/// How long one BZPOPMIN blocks. A dead connection can go unnoticed for this long. It delays tasks less, because
/// workers also poll, more often and on another connection.
const BLOCK: Duration = Duration::from_secs(10);
/// How long a watcher continues without waiting calls.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// How long a worker ignores the notification for tasks that it does not know.
const IGNORE_UNKNOWN: Duration = Duration::from_secs(1);

/// The maximum number of queues of one watcher.
const MAX_QUEUES: usize = 64;

/// A call may wait on several watchers. After one has notified it, all of them buffer a notification for this long,
/// because the worker will soon wait again. Otherwise, during a burst in many queues, each watcher would take a
/// notification and return it to the server for every claim.
const BUFFER_TIME: Duration = Duration::from_millis(10);

/// The result of a wait: a notification, or the error of the connection.
type Outcome = Result<Notification>;

/// The watchers of one handle, by the queues that they watch.
#[derive(Debug)]
pub(crate) struct Waiters {
    router: Arc<Router>,
    keys: Keys,
    watchers: Watchers,
    ignored: Arc<Ignored>,
}

/// Until when this handle ignores the notification for unknown tasks, by queue.
type Ignored = Mutex<HashMap<QueueName, Instant>>;

/// Each runtime has its own watchers, because another one may be idle.
type WatcherKey = (runtime::Id, ClaimKind, Vec<QueueName>);

type Watchers = Arc<Mutex<HashMap<WatcherKey, RunningWatcher>>>;

enum Registration {
    /// Notifications that arrived since the last call.
    Buffered(Vec<Notification>),
    /// The watchers with which the call is registered, each with the channel for its result.
    Pending(Vec<(Arc<Watcher>, oneshot::Receiver<Outcome>)>),
}

/// A watcher and its background task.
#[derive(Debug)]
struct RunningWatcher {
    watcher: Arc<Watcher>,
    task: JoinHandle<()>,
}

impl Waiters {
    pub(crate) fn new(router: Arc<Router>, keys: Keys) -> Self {
        Self { router, keys, watchers: Arc::default(), ignored: Arc::default() }
    }

    pub(crate) async fn wait(&self, wait: WaitRequest) -> Result<Vec<QueueName>> {
        let (watchers, mut answers): (Vec<_>, Vec<_>) = match self.register(wait.kind, wait.queues) {
            Registration::Buffered(notifications) => {
                return Ok(notifications.into_iter().map(Notification::mark_used).collect());
            }
            Registration::Pending(registered) => registered.into_iter().unzip(),
        };
        let first = match tokio::time::timeout(wait.timeout, select_all(&mut answers)).await {
            Ok((Ok(outcome), ..)) => outcome?,
            // The timeout has passed, or the watcher's runtime has ended.
            Err(_) | Ok((Err(_), ..)) => return Ok(Vec::new()),
        };

        let buffer_until = Instant::now() + BUFFER_TIME;
        for watcher in &watchers {
            *lock(&watcher.buffer_until) = Some(buffer_until);
        }
        let others = answers.iter_mut().filter_map(|answer| answer.try_recv().ok()?.ok());
        Ok(std::iter::once(first).chain(others).map(Notification::mark_used).collect())
    }

    /// Ignores the notification for unknown tasks of a queue for a second, because its ready tasks are unknown to this
    /// handle's worker.
    pub(crate) fn ignore_unknown(&self, queue: &QueueName) {
        lock(&self.ignored).insert(queue.clone(), Instant::now() + IGNORE_UNKNOWN);
    }

    /// Registers a waiting call with the watchers of these queues, unless they have buffered notifications. Starts the
    /// watchers that are missing.
    fn register(&self, kind: ClaimKind, queues: Vec<QueueName>) -> Registration {
        let queues = sorted_distinct(queues);
        let mut all = lock(&self.watchers);
        // A watcher removes itself when it stops, so a finished task here was dropped with its runtime.
        all.retain(|_, running| !running.task.is_finished());

        let runtime = self.router.runtime().id();
        let watcher_of = |queues: &[QueueName]| {
            all.entry((runtime, kind, queues.to_vec()))
                .or_insert_with_key(|key| self.start(key.clone()))
                .watcher
                .clone()
        };
        let size = if self.router.is_cluster() { 1 } else { MAX_QUEUES };
        let watchers: Vec<_> = queues.chunks(size).map(watcher_of).collect();

        let buffered: Vec<_> = watchers.iter().filter_map(|watcher| lock(&watcher.buffered).take()).collect();
        if !buffered.is_empty() {
            return Registration::Buffered(buffered);
        }
        Registration::Pending(watchers.into_iter().map(|watcher| (watcher.clone(), watcher.add_waiter())).collect())
    }

    fn start(&self, key: WatcherKey) -> RunningWatcher {
        let (_, kind, queues) = &key;
        let watcher = Arc::new(Watcher::new(&self.keys, *kind, queues, self.ignored.clone()));
        let router = self.router.clone();
        let watchers = self.watchers.clone();
        let shared = watcher.clone();
        let task = self.router.runtime().spawn(boxed(async move {
            loop {
                shared.watch(&router).await;
                let mut watchers = lock(&watchers);
                // A call may have registered since the watcher stopped.
                if lock(&shared.waiters).is_empty() {
                    watchers.remove(&key);
                    return;
                }
            }
        }));
        RunningWatcher { watcher, task }
    }
}

impl Drop for Waiters {
    fn drop(&mut self) {
        for running in lock(&self.watchers).values() {
            running.watcher.closed.store(true, Ordering::Release);
            running.watcher.changed.notify_one();
        }
    }
}

#[derive(Debug)]
struct WatchedQueue {
    name: QueueName,
    /// The key of the queue's notification.
    key: String,
    /// The key of the notification for tasks that some workers do not know. Resumptions have none.
    others_key: Option<String>,
}

/// Takes the notifications of some queues from the server, and passes each to one call.
#[derive(Debug)]
struct Watcher {
    queues: Vec<WatchedQueue>,
    /// The position of the queue whose notification takes precedence. It rotates, so that a busy queue cannot starve
    /// the others.
    first: AtomicUsize,
    ignored: Arc<Ignored>,
    waiters: Mutex<VecDeque<oneshot::Sender<Outcome>>>,
    /// A notification for the next call, see [`BUFFER_TIME`].
    buffered: Mutex<Option<Notification>>,
    buffer_until: Mutex<Option<Instant>>,
    /// Notifies the watcher that a call was registered or the handle was dropped.
    changed: Notify,
    closed: AtomicBool,
}

impl Watcher {
    fn new(keys: &Keys, kind: ClaimKind, queues: &[QueueName], ignored: Arc<Ignored>) -> Self {
        let watch = |queue: &QueueName| match kind {
            ClaimKind::Tasks => {
                WatchedQueue { name: queue.clone(), key: keys.wake(queue), others_key: Some(keys.others(queue)) }
            }
            ClaimKind::Resumptions => WatchedQueue { name: queue.clone(), key: keys.resume(queue), others_key: None },
        };
        Self {
            queues: queues.iter().map(watch).collect(),
            first: AtomicUsize::new(0),
            ignored,
            waiters: Mutex::default(),
            buffered: Mutex::default(),
            buffer_until: Mutex::default(),
            changed: Notify::new(),
            closed: AtomicBool::new(false),
        }
    }

    fn add_waiter(&self) -> oneshot::Receiver<Outcome> {
        let (sender, receiver) = oneshot::channel();
        let mut waiters = lock(&self.waiters);
        waiters.retain(|waiter| !waiter.is_closed());
        waiters.push_back(sender);
        self.changed.notify_one();
        receiver
    }

    /// Returns the command that waits for a notification.
    fn pop(&self) -> Cmd {
        let mut pop = redis::cmd("BZPOPMIN");
        let mut block = BLOCK;
        let ignored = lock(&self.ignored);
        let (last, first) = self.queues.split_at(self.first.load(Ordering::Relaxed));
        for queue in first.iter().chain(last) {
            pop.arg(&queue.key);
            let Some(others_key) = &queue.others_key else { continue };
            let ignored_for = ignored
                .get(&queue.name)
                .map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()));
            if ignored_for.is_zero() {
                pop.arg(others_key);
            } else {
                // The command ends when the key must be watched again.
                block = block.min(ignored_for);
            }
        }
        pop.arg(timeout_seconds(block));
        pop
    }

    /// Passes notifications to waiting calls until there were none for a while.
    async fn watch(&self, router: &Arc<Router>) {
        loop {
            if self.has_waiters() {
                match self.next(router).await {
                    Ok(Some(notification)) => self.deliver(notification).await,
                    Ok(None) => {}
                    Err(error) => self.fail(&error),
                }
            } else if self.closed.load(Ordering::Acquire)
                || tokio::time::timeout(IDLE_TIME, self.changed.notified()).await.is_err()
            {
                return;
            }
        }
    }

    fn has_waiters(&self) -> bool {
        let mut waiters = lock(&self.waiters);
        waiters.retain(|waiter| !waiter.is_closed());
        !waiters.is_empty()
    }

    async fn next(&self, router: &Arc<Router>) -> Result<Option<Notification>> {
        let answer = router.run_blocking(OPERATION, &self.pop(), BLOCK).await?;
        let key = match answer {
            Value::Nil => return Ok(None),
            answer => reply::list(answer).and_then(|parts| reply::text(parts.into_iter().next()?)),
        };
        let unexpected = || router.corrupt(OPERATION, "an unexpected reply to BZPOPMIN");
        let key = key.ok_or_else(unexpected)?;
        let has_key = |queue: &WatchedQueue| queue.key == key || queue.others_key.as_ref() == Some(&key);
        let position = self.queues.iter().position(has_key).ok_or_else(unexpected)?;
        self.first.store(position + 1, Ordering::Relaxed);
        Ok(Some(Notification { router: router.clone(), queue: self.queues[position].name.clone(), key, used: false }))
    }

    /// Passes a notification to a waiting call. If there is none, it may be buffered for a moment.
    async fn deliver(&self, notification: Notification) {
        let buffer_until = *lock(&self.buffer_until);
        let Some(until) = buffer_until else { return self.forward(notification) };
        if Instant::now() >= until || self.has_waiters() {
            return self.forward(notification);
        }

        *lock(&self.buffered) = Some(notification);
        let next_call = async {
            while !self.has_waiters() {
                self.changed.notified().await;
            }
        };
        let _ = tokio::time::timeout_at(until.into(), next_call).await;
        // `register` may have taken the notification in the meantime.
        let untaken = lock(&self.buffered).take();
        if let Some(notification) = untaken {
            self.forward(notification);
        }
    }

    /// Passes the notification to the first call that is still waiting. If there is none, it is dropped, which
    /// returns it to the server.
    fn forward(&self, notification: Notification) {
        let mut outcome = Ok(notification);
        loop {
            let Some(waiter) = lock(&self.waiters).pop_front() else { return };
            match waiter.send(outcome) {
                Ok(()) => return,
                Err(returned) => outcome = returned,
            }
        }
    }

    fn fail(&self, error: &StoreError) {
        for waiter in lock(&self.waiters).drain(..) {
            // The call may have timed out.
            let _ = waiter.send(Err(error.clone()));
        }
    }
}

/// A notification taken from the server. If it is dropped unused, it is returned for another worker.
#[derive(Debug)]
struct Notification {
    router: Arc<Router>,
    queue: QueueName,
    key: String,
    used: bool,
}

impl Notification {
    /// Returns the queue of the notification, which is then not returned to the server.
    fn mark_used(mut self) -> QueueName {
        self.used = true;
        self.queue.clone()
    }
}

impl Drop for Notification {
    fn drop(&mut self) {
        // Without a runtime no command can be sent. Other workers then claim after their own timeouts.
        if self.used || Handle::try_current().is_err() {
            return;
        }
        let router = self.router.clone();
        let key = std::mem::take(&mut self.key);
        self.router.runtime().spawn(boxed(async move {
            let mut notify = redis::cmd("ZADD");
            notify.arg(key).arg(0).arg("claim");
            if let Err(error) = router.run(OPERATION, &notify).await {
                tracing::debug!(%error, "notification could not be passed on");
            }
        }));
    }
}
