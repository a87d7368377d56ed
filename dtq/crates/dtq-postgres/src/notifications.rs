//! Listens for the messages of notifications.sql. They are only hints: an idle worker also polls.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use dtq_core::internal::{boxed, lock};
use dtq_core::store::ClaimKind;
use dtq_core::types::QueueName;
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::types::Type;

use crate::connection::pool::{Pool, Urgency};
use crate::connection::session::Session;

/// How long a busy queue is silent (see `announce_work`), plus the time that its last commits may take.
const SILENCE: Duration = Duration::from_millis(500 + 200);

/// The mean time between two claims of all workers of a busy queue together.
const FLEET_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How often a new listener checks the store, because it does not know yet which queues are silent.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often a quiet listener checks its connection.
const PING_INTERVAL: Duration = Duration::from_secs(15);

const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// Returns a row unless the listener is behind a pooler, whose server connections did not start with its unique name.
/// `reset_val` is the value with which a connection started.
const IS_DIRECT: &str =
    "SELECT FROM pg_catalog.pg_settings WHERE name = 'application_name' AND source = 'client' AND reset_val = $1";

/// The claims that a message concerns.
#[derive(Clone, PartialEq, Eq, Hash, Deserialize)]
pub(crate) struct Topic {
    pub(crate) queue: String,
    pub(crate) claims: ClaimKind,
}

#[derive(Clone, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum Message {
    Work(Topic),
    Busy {
        #[serde(flatten)]
        topic: Topic,
        workers: u32,
    },
    Cancellation,
    /// Anything may have changed.
    #[serde(other)]
    Unknown,
}

pub(crate) struct Notifications {
    listener: Arc<Listener>,
    runtime: Handle,
    start: Once,
}

struct Listener {
    pool: Arc<Pool>,
    messages: broadcast::Sender<Message>,
    listens_since: Mutex<Option<Instant>>,
    busy_queues: Mutex<HashMap<Topic, BusyQueue>>,
}

struct BusyQueue {
    since: Instant,
    workers: u32,
}

pub(crate) struct Subscription(broadcast::Receiver<Message>);

impl Subscription {
    pub(crate) async fn next(&mut self) -> Message {
        self.0.recv().await.unwrap_or(Message::Unknown)
    }
}

impl Notifications {
    pub(crate) fn new(pool: Arc<Pool>, runtime: Handle) -> Self {
        let listener = Listener {
            pool,
            messages: broadcast::Sender::new(256),
            listens_since: Mutex::default(),
            busy_queues: Mutex::default(),
        };
        Self { listener: Arc::new(listener), runtime, start: Once::new() }
    }

    /// Starts to listen on the first call.
    pub(crate) fn subscribe(&self) -> Subscription {
        self.start.call_once(|| drop(self.runtime.spawn(boxed(Arc::clone(&self.listener).run()))));
        Subscription(self.listener.messages.subscribe())
    }

    /// Wakes the workers of this process, even if the queue is silent. `topics` is a JSON array.
    pub(crate) fn announce_locally(&self, topics: &str) {
        for topic in serde_json::from_str::<Vec<_>>(topics).unwrap_or_default() {
            self.listener.publish(Message::Work(topic));
        }
    }

    /// Returns how often a waiting call must check the store, or `None` if it can rely on messages.
    pub(crate) fn poll_interval(&self) -> Option<Duration> {
        let listens_since = lock(&self.listener.listens_since);
        let Some(since) = *listens_since else { return Some(self.listener.pool.target.options.poll_interval) };
        if since.elapsed() < SILENCE { Some(INITIAL_POLL_INTERVAL) } else { None }
    }

    /// Returns a random time until the next claim if a queue is busy.
    pub(crate) fn pause_if_busy(&self, queue: &QueueName, claims: ClaimKind) -> Option<Duration> {
        let busy_queues = lock(&self.listener.busy_queues);
        let busy = busy_queues.get(&Topic { queue: queue.to_string(), claims })?;
        if busy.since.elapsed() >= SILENCE {
            return None;
        }
        let mean_pause = (FLEET_POLL_INTERVAL * busy.workers.max(1)).min(SILENCE);
        Some(mean_pause.mul_f64(0.5 + fastrand::f64()))
    }
}

impl Listener {
    async fn run(self: Arc<Self>) {
        loop {
            if let Err(error) = self.listen().await {
                tracing::debug!(error, "not listening for notifications; polling instead");
            }
            self.set_listening(false);
            sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn listen(&self) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let target = &self.pool.target;
        // If the server has few connections left, those for calls come first.
        drop(self.pool.borrow(Urgency::Poll).await.map_err(|error| error.convert("listen", &target.address()))?);
        // The prefix is cut, because the server keeps only 63 bytes of the name, and `IS_DIRECT` compares all of it.
        let name = format!("{:.40} listener {:08x}", target.application_name(), fastrand::u32(..));
        let mut connection =
            boxed(Session::open(target, &name)).await.map_err(|error| error.convert("listen", &target.address()))?;
        let limit = target.options.response_timeout;
        if timeout(limit, connection.client.query_typed(IS_DIRECT, &[(&name, Type::TEXT)])).await??.is_empty() {
            // LISTEN is unreliable through a pooler, so this process polls from now on.
            drop(connection);
            return std::future::pending().await;
        }
        let statement = format!("LISTEN \"{}\"", target.channel());
        loop {
            // Repeating LISTEN has no effect, so it also serves as the ping.
            timeout(limit, connection.client.batch_execute(&statement)).await??;
            self.set_listening(true);
            while let Ok(notification) = timeout(PING_INTERVAL, connection.notifications.recv()).await {
                let notification = notification.ok_or("the connection has ended")?;
                self.publish(serde_json::from_str(notification.payload()).unwrap_or(Message::Unknown));
            }
        }
    }

    fn set_listening(&self, is_listening: bool) {
        let mut since = lock(&self.listens_since);
        if since.is_some() != is_listening {
            *since = if is_listening { Some(Instant::now()) } else { None };
            self.publish(Message::Unknown);
        }
    }

    fn publish(&self, message: Message) {
        if let Message::Busy { topic, workers } = &message {
            let mut busy_queues = lock(&self.busy_queues);
            busy_queues.retain(|_, busy| busy.since.elapsed() < SILENCE);
            busy_queues.insert(topic.clone(), BusyQueue { since: Instant::now(), workers: *workers });
        }
        // It is no error if no call waits.
        let _ = self.messages.send(message);
    }
}
