//! Listens for the messages of notifications.sql. They are only hints: an idle worker also polls.
//!
//! While the store is silent, the workers with the same queues poll one after another, at even intervals. Random polls
//! would need several times as many calls for the same worst case.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, UNIX_EPOCH};

use dtq_core::internal::{boxed, lock};
use dtq_core::store::ClaimKind;
use dtq_core::types::QueueName;
use serde::Deserialize;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::types::Type;

use crate::connection::pool::{Pool, Urgency};
use crate::connection::session::Session;

/// How long the last commits of a silence may take.
const COMMIT_TIME: Duration = Duration::from_millis(250);

/// The milliseconds between the polls of two workers.
const POLL_SPACING: u64 = 36;

/// The milliseconds within which each worker polls, however many there are. The others may have no free slot.
const MAX_POLL_PERIOD: u64 = 500;

/// How often a quiet listener checks its connection.
const PING_INTERVAL: Duration = Duration::from_secs(4);

/// Lets the server end the connection of a frozen process. Once its socket is full, it would hold a snapshot, and stop
/// vacuum.
const SERVER_TIMEOUTS: &str = "SET idle_session_timeout = '10s'; SET tcp_user_timeout = '10s'";

const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// Returns a row unless the listener is behind a pooler, whose server connections did not start with its unique name.
/// `reset_val` is the value with which a connection started.
const IS_DIRECT: &str =
    "SELECT FROM pg_catalog.pg_settings WHERE name = 'application_name' AND source = 'client' AND reset_val = $1";

#[derive(Clone, Copy, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Tasks,
    Resumptions,
    Cancellations,
}

impl From<ClaimKind> for Kind {
    fn from(kind: ClaimKind) -> Self {
        match kind {
            ClaimKind::Tasks => Self::Tasks,
            ClaimKind::Resumptions => Self::Resumptions,
        }
    }
}

/// Says that there may be new work. `None` stands for any kind, or any queue.
#[derive(Clone, Default, Deserialize)]
struct Message {
    kind: Option<Kind>,
    queue: Option<String>,
}

/// What this process has learned about a queue since its last claim began.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hint {
    /// That claim has delivered tasks, so the next poll will probably find some, too.
    HadWork,
    /// A message has named the queue.
    Announced,
}

/// The live workers with the same queues as one of this process, as of its last heartbeat.
#[derive(Clone, Copy, Default, Deserialize)]
struct Peers {
    count: u64,
    /// How many of them poll before it.
    before: u64,
}

impl Peers {
    /// `now` is in milliseconds since the epoch. If the clocks of the workers differ, their polls are only less even.
    fn time_to_poll(self, now: u64) -> Duration {
        let count = self.count.max(1);
        let period = (POLL_SPACING * count).min(MAX_POLL_PERIOD);
        let since_last = (now + period - period * self.before / count) % period;
        Duration::from_millis(period - since_last)
    }
}

pub(crate) struct Notifications {
    listener: Arc<Listener>,
    peers: Mutex<HashMap<String, Peers>>,
    runtime: Handle,
    start: Once,
}

struct Listener {
    pool: Arc<Pool>,
    messages: broadcast::Sender<Message>,
    /// Until when each kind must be polled for. `None` while the process does not listen.
    silences: Mutex<Option<HashMap<Kind, Instant>>>,
    hints: Mutex<HashMap<(Kind, String), Hint>>,
}

pub(crate) struct Subscription(broadcast::Receiver<Message>);

impl Subscription {
    /// Waits for a message that concerns one of these queues. Returns the queue if the message names it.
    pub(crate) async fn next<'a>(&mut self, kind: Kind, queues: &'a [QueueName]) -> Option<&'a QueueName> {
        loop {
            let message = self.0.recv().await.unwrap_or_default();
            if message.kind.is_none_or(|own| own == kind) {
                let name = message.queue?;
                if let Some(queue) = queues.iter().find(|queue| queue.as_str() == name) {
                    return Some(queue);
                }
            }
        }
    }
}

impl Notifications {
    pub(crate) fn new(pool: Arc<Pool>, runtime: Handle) -> Self {
        let messages = broadcast::Sender::new(256);
        let listener = Listener { pool, messages, silences: Mutex::default(), hints: Mutex::default() };
        Self { listener: Arc::new(listener), peers: Mutex::default(), runtime, start: Once::new() }
    }

    /// Starts to listen on the first call.
    pub(crate) fn subscribe(&self) -> Subscription {
        self.start.call_once(|| drop(self.runtime.spawn(boxed(Arc::clone(&self.listener).run()))));
        Subscription(self.listener.messages.subscribe())
    }

    /// Wakes the workers of this process, even if the store is silent. `messages` is a JSON array.
    pub(crate) fn announce_locally(&self, messages: &str) {
        if self.start.is_completed() {
            for message in serde_json::from_str::<Vec<_>>(messages).unwrap_or_default() {
                self.listener.publish(message);
            }
        }
    }

    pub(crate) fn note_delivery(&self, kind: Kind, queue: &QueueName) {
        lock(&self.listener.hints).entry((kind, queue.to_string())).or_insert(Hint::HadWork);
    }

    pub(crate) fn take_hint(&self, kind: Kind, queue: &QueueName) -> Option<Hint> {
        lock(&self.listener.hints).remove(&(kind, queue.to_string()))
    }

    /// Records the `peers` of a heartbeat's reply.
    pub(crate) fn set_peers(&self, reply: &Value) {
        if let (Ok(peers), Ok(queues)) = (Peers::deserialize(reply), Vec::deserialize(&reply["queues"])) {
            lock(&self.peers).extend(queues.into_iter().map(|queue| (queue, peers)));
        }
    }

    /// Returns how often a waiting call must check the store if this process gets no messages.
    pub(crate) fn poll_interval(&self) -> Option<Duration> {
        lock(&self.listener.silences).is_none().then_some(self.listener.pool.target.options.poll_interval)
    }

    /// Returns the time until this process polls for these queues, if the store is silent.
    pub(crate) fn time_to_poll(&self, kind: Kind, queues: &[QueueName]) -> Option<Duration> {
        if !self.listener.is_silent(kind) {
            return None;
        }
        let peers = lock(&self.peers).get(queues.first()?.as_str()).copied().unwrap_or_default();
        Some(peers.time_to_poll(dtq_core::types::millis(UNIX_EPOCH.elapsed().unwrap_or_default())))
    }
}

impl Listener {
    async fn run(self: Arc<Self>) {
        loop {
            if let Err(error) = self.listen().await {
                tracing::debug!(error, "not listening for notifications; polling instead");
            }
            if lock(&self.silences).take().is_some() {
                self.publish(Message::default());
            }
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
        let listen = format!("{SERVER_TIMEOUTS}; LISTEN \"{}\"", target.channel());
        timeout(limit, connection.client.batch_execute(&listen)).await??;

        let read_silences = format!("SELECT {}()", target.qualify("silences"));
        let mut follows_message = false;
        loop {
            let row = timeout(limit, connection.client.query_typed_one(&read_silences, &[])).await??;
            let millis_left = serde_json::from_str(row.try_get(0)?)?;
            let pause = time_to_next_read(&millis_left, follows_message);
            self.set_silences(millis_left);
            let received = timeout(pause, connection.notifications.recv()).await;
            follows_message = received.is_ok();
            let Ok(notification) = received else { continue };
            let notification = notification.ok_or("the connection has ended")?;
            match serde_json::from_str(notification.payload()).unwrap_or_default() {
                // It only prolongs the silence.
                Message { kind: Some(kind), queue: None } if self.is_silent(kind) => {}
                message => self.publish(message),
            }
        }
    }

    fn is_silent(&self, kind: Kind) -> bool {
        lock(&self.silences).as_ref().and_then(|silences| silences.get(&kind)) > Some(&Instant::now())
    }

    fn set_silences(&self, millis_left: HashMap<Kind, u64>) {
        let now = Instant::now();
        let mut silences = lock(&self.silences);
        if silences.is_none() {
            // Messages may have been missed.
            self.publish(Message::default());
        }
        let silences = silences.get_or_insert_default();
        for (kind, left) in millis_left {
            if silences.insert(kind, now + Duration::from_millis(left) + COMMIT_TIME) <= Some(now) {
                self.publish(Message { kind: Some(kind), queue: None });
            }
        }
    }

    fn publish(&self, message: Message) {
        if let Message { kind: Some(kind), queue: Some(queue) } = message.clone() {
            lock(&self.hints).insert((kind, queue), Hint::Announced);
        }
        // It is no error if no call waits.
        let _ = self.messages.send(message);
    }
}

/// Returns when the listener reads the silences again if no message arrives.
///
/// A silence begins right after a message or another silence. Nothing announces it if its transaction then fails to
/// commit.
fn time_to_next_read(millis_left: &HashMap<Kind, u64>, follows_message: bool) -> Duration {
    match millis_left.values().min() {
        Some(&left) => Duration::from_millis(left) + COMMIT_TIME,
        None if follows_message => COMMIT_TIME,
        None => PING_INTERVAL,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listener_reads_during_a_silence_that_nothing_has_announced() {
        // It begins up to 50 ms after the message or the previous silence, and lasts for 500 ms.
        assert!((50..500).contains(&time_to_next_read(&HashMap::new(), true).as_millis()));
        assert!((450..900).contains(&time_to_next_read(&[(Kind::Tasks, 400)].into(), false).as_millis()));
    }

    #[test]
    fn workers_poll_at_even_intervals() {
        for (count, spacing) in [(2, POLL_SPACING), (8, POLL_SPACING), (50, MAX_POLL_PERIOD / 50)] {
            let mut times = Vec::from_iter((0..count).map(|before| Peers { count, before }.time_to_poll(123_456)));
            times.sort();
            assert!(times.windows(2).all(|pair| pair[1] - pair[0] == Duration::from_millis(spacing)), "{times:?}");
        }
    }
}
