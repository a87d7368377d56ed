//! Waits for ready tasks without polling.
//!
//! When tasks of a queue may be ready, the queue's `wake` set has one member: the notification. For each set of queues
//! that this handle waits for, a watcher task pops it with BZPOPMIN on its own connection. The watcher passes it to one
//! waiting call. On a cluster, each queue has its own watcher.
//!
//! The watcher repeats the command at least every ten seconds, and stops when no call is waiting. The command continues
//! when a call times out, because servers end a block up to 100 ms late. A notification without a waiting call is
//! returned to the server.
//!
//! Tasks that some workers do not know have their own notification, `others`. A worker that finds only such tasks
//! ignores it for a second, so that another worker can take it. Resumptions have their own notification and their own watchers.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::select_all;
use redis::{Cmd, Value};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;

use crate::internal::lock;
use crate::store::redis::connection::router::Router;
use crate::store::redis::key_names::Keys;
use crate::store::redis::reply;
use crate::store::{ClaimKind, Result, StoreError, WaitRequest};
use crate::types::QueueName;

const OPERATION: &str = "wait";
/// How long one BZPOPMIN blocks. Workers also claim without a notification more often than this, on another connection.
/// A dead connection therefore delays no task for that long.
const BLOCK: Duration = Duration::from_secs(10);
/// How long a watcher continues without waiting calls.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// How long a worker ignores the notification for tasks that it does not know.
const IGNORE_UNKNOWN: Duration = Duration::from_secs(1);

/// The result of a wait: a notification, or the error of the connection.
type Outcome = Result<Token>;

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

type Watchers = Arc<Mutex<HashMap<(ClaimKind, Vec<QueueName>), Watched>>>;

/// A watcher and its background task.
#[derive(Debug)]
struct Watched {
    watcher: Arc<Watcher>,
    task: JoinHandle<()>,
}

impl Waiters {
    pub(crate) fn new(router: Arc<Router>, keys: Keys) -> Self {
        Self { router, keys, watchers: Arc::default(), ignored: Arc::default() }
    }

    pub(crate) async fn wait(&self, wait: WaitRequest) -> Result<()> {
        let answers = if self.router.is_cluster() && wait.queues.len() > 1 {
            wait.queues.into_iter().map(|queue| self.register(wait.kind, vec![queue])).collect()
        } else {
            vec![self.register(wait.kind, wait.queues)]
        };
        let answer = async { select_all(answers).await.0 };
        match tokio::time::timeout(wait.timeout, answer).await {
            Ok(Ok(outcome)) => outcome.map(Token::mark_used),
            // The timeout has passed, or the watcher's runtime has ended.
            Err(_) | Ok(Err(_)) => Ok(()),
        }
    }

    /// Ignores the notification for unknown tasks of a queue for a second, because its ready tasks are unknown to this
    /// handle's worker.
    pub(crate) fn ignore_unknown(&self, queue: &QueueName) {
        lock(&self.ignored).insert(queue.clone(), Instant::now() + IGNORE_UNKNOWN);
    }

    /// Registers a waiting call for these queues, and starts a watcher if there is none.
    fn register(&self, kind: ClaimKind, mut queues: Vec<QueueName>) -> oneshot::Receiver<Outcome> {
        queues.sort();
        queues.dedup();
        let (sender, receiver) = oneshot::channel();
        let mut watchers = lock(&self.watchers);
        // The runtime of such a task has ended.
        watchers.retain(|_, watched| !watched.task.is_finished());
        let watched = watchers.entry((kind, queues)).or_insert_with_key(|(_, queues)| self.start(kind, queues));
        let mut waiters = lock(&watched.watcher.waiters);
        waiters.retain(|waiter| !waiter.is_closed());
        waiters.push_back(sender);
        watched.watcher.changed.notify_one();
        receiver
    }

    fn start(&self, kind: ClaimKind, queues: &[QueueName]) -> Watched {
        let watcher = Arc::new(Watcher::new(&self.keys, kind, queues, self.ignored.clone()));
        let router = self.router.clone();
        let watchers = self.watchers.clone();
        let shared = watcher.clone();
        let key = (kind, queues.to_vec());
        let task = self.router.runtime().spawn(async move {
            loop {
                shared.watch(&router).await;
                let mut watchers = lock(&watchers);
                // A call may have registered since the watcher stopped.
                if lock(&shared.waiters).is_empty() {
                    watchers.remove(&key);
                    return;
                }
            }
        });
        Watched { watcher, task }
    }
}

impl Drop for Waiters {
    fn drop(&mut self) {
        for watched in lock(&self.watchers).values() {
            watched.watcher.closed.store(true, Ordering::Release);
            watched.watcher.changed.notify_one();
        }
    }
}

#[derive(Debug)]
struct Watcher {
    /// The queues, each with the key of its notification, and of the one for unknown tasks.
    queues: Vec<(QueueName, String, Option<String>)>,
    ignored: Arc<Ignored>,
    waiters: Mutex<VecDeque<oneshot::Sender<Outcome>>>,
    /// Notifies the watcher that a call was registered or the handle was dropped.
    changed: Notify,
    closed: AtomicBool,
}

impl Watcher {
    fn new(keys: &Keys, kind: ClaimKind, queues: &[QueueName], ignored: Arc<Ignored>) -> Self {
        let notifications = |queue: &QueueName| match kind {
            ClaimKind::Tasks => (queue.clone(), keys.wake(queue), Some(keys.others(queue))),
            ClaimKind::Resumptions => (queue.clone(), keys.resume(queue), None),
        };
        let queues = queues.iter().map(notifications).collect();
        let (waiters, changed, closed) = Default::default();
        Self { queues, ignored, waiters, changed, closed }
    }

    /// Returns the command that waits for a notification.
    fn pop(&self) -> Cmd {
        let mut pop = redis::cmd("BZPOPMIN");
        let mut block = BLOCK;
        let ignored = lock(&self.ignored);
        for (queue, wake, others) in &self.queues {
            pop.arg(wake);
            let Some(others) = others else { continue };
            match ignored.get(queue).map(|until| until.saturating_duration_since(Instant::now())) {
                Some(rest) if !rest.is_zero() => block = block.min(rest),
                _ => drop(pop.arg(others)),
            }
        }
        pop.arg(block.as_secs_f64());
        pop
    }

    /// Passes notifications to waiting calls until there were none for a while.
    async fn watch(&self, router: &Arc<Router>) {
        loop {
            if self.has_waiters() {
                match self.next(router).await {
                    Ok(Some(token)) => self.forward(token),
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

    async fn next(&self, router: &Arc<Router>) -> Result<Option<Token>> {
        let answer = router.run_blocking(OPERATION, &self.pop(), BLOCK).await?;
        let key = match answer {
            Value::Nil => return Ok(None),
            answer => reply::list(answer).and_then(|parts| reply::text(parts.into_iter().next()?)),
        };
        let key = key.ok_or_else(|| router.corrupt(OPERATION, "an unexpected answer to BZPOPMIN"))?;
        Ok(Some(Token { router: router.clone(), key, used: false }))
    }

    /// Passes the notification to the first call that is still waiting. If there is none, the token is dropped, which
    /// returns it to the server.
    fn forward(&self, token: Token) {
        let mut outcome = Ok(token);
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
struct Token {
    router: Arc<Router>,
    key: String,
    used: bool,
}

impl Token {
    fn mark_used(mut self) {
        self.used = true;
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        // Without a runtime no command can be sent. Other workers then claim after their own timeouts.
        if self.used || Handle::try_current().is_err() {
            return;
        }
        let router = self.router.clone();
        let key = std::mem::take(&mut self.key);
        self.router.runtime().spawn(async move {
            let mut notify = redis::cmd("ZADD");
            notify.arg(key).arg(0).arg("claim");
            if let Err(error) = router.run(OPERATION, &notify).await {
                tracing::debug!(%error, "returning a notification failed");
            }
        });
    }
}
