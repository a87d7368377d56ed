//! A server, a monitor of its commands, and workers with one subscriber that follows instructions in its messages.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq::__private::{AttemptOutcome, SharedState, subscriber_def};
use dtq::types::subscriber::{SubscriberDef, SubscriptionForm};
use dtq::types::{ErrorKind, Failure};
use dtq::{AckError, App, Client, Message, RunningWorker, Subscriber, SubscriberStats, Worker, WorkerConfig};
use dtq_tests::{Monitor, RedisServer, eventually};
use futures_util::FutureExt;
use tokio::sync::Semaphore;

/// The stream, list or channel of every test.
pub(crate) const KEY: &str = "orders";
/// The consumer group of every test.
pub(crate) const GROUP: &str = "billing";

/// Records what the handler did, and can block it.
#[derive(Debug, Clone)]
pub(crate) struct Probe(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    notes: Mutex<Vec<String>>,
    gate: Semaphore,
}

impl Probe {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Inner { notes: Mutex::default(), gate: Semaphore::new(0) }))
    }

    pub(crate) fn notes(&self) -> Vec<String> {
        self.0.notes.lock().unwrap().clone()
    }

    fn note(&self, text: String) {
        self.0.notes.lock().unwrap().push(text);
    }

    /// Unblocks this many messages.
    pub(crate) fn open(&self, messages: usize) {
        self.0.gate.add_permits(messages);
    }
}

/// The subscriber of these tests. Each message says what to do with it, and in which attempts.
pub(crate) struct Scripted;

impl Subscriber for Scripted {
    const DEF: SubscriberDef = {
        let mut def = subscriber_def("scripted", SubscriptionForm::Stream, KEY);
        def.group = GROUP;
        // Longer than any change of the clock.
        def.min_idle = Some(Duration::from_secs(30 * 86_400));
        def
    };
    const STATE: &'static [dtq::registry::StateType] = &[Probe::TYPE];

    async fn handler(message: Message) -> AttemptOutcome {
        Probe::of_message(&message).handle(&message).await
    }
}

/// [`Scripted`] as a plain function whose return type needs acknowledgements.
pub(crate) struct PlainScripted;

impl Subscriber for PlainScripted {
    const DEF: SubscriberDef = {
        let mut def = Scripted::DEF;
        def.needs_ack = true;
        def.blocking = true;
        def
    };
    const STATE: &'static [dtq::registry::StateType] = Scripted::STATE;

    async fn handler(message: Message) -> AttemptOutcome {
        tokio::runtime::Handle::current().block_on(Scripted::handler(message))
    }
}

impl Probe {
    /// Handles `ack`, or `retry 2`: retries until attempt 2.
    async fn handle(&self, message: &Message) -> AttemptOutcome {
        let text = String::from_utf8_lossy(message.payload().map_or(b"none", |payload| payload.as_ref())).into_owned();
        self.note(format!("{text} #{}", message.attempt()));
        let mut words = text.split(' ');
        let what = words.next().unwrap_or_default();
        let until: u32 = words.next().and_then(|word| word.parse().ok()).unwrap_or(u32::MAX);
        let after = words.next().and_then(|word| word.parse().ok()).map(Duration::from_millis);
        let again = |kind| AttemptOutcome::retry(after, Failure::new(kind, "as requested"));
        match what {
            _ if message.attempt() > until => AttemptOutcome::Succeeded(None),
            "retry" => again(ErrorKind::Retry),
            "error" => again(ErrorKind::Error),
            "snooze" if self.notes().len() <= 2 => AttemptOutcome::Snooze(Duration::from_millis(1)),
            "drop" => AttemptOutcome::Drop("as requested".into()),
            "fatal" => AttemptOutcome::Failed(Failure::new(ErrorKind::Permanent, "as requested")),
            "undecodable" => AttemptOutcome::Failed(Failure::new(ErrorKind::Undecodable, "as requested")),
            // Calls every method that settles by hand.
            "hand" => {
                for settled in [message.ack().await, message.retry().await, message.discard().await] {
                    let name = match settled {
                        Ok(()) => "done",
                        Err(AckError::Unsupported { .. }) => "unsupported",
                        Err(AckError::Settled) => "settled",
                        Err(other) => panic!("{other}"),
                    };
                    self.note(format!("hand {name}"));
                }
                AttemptOutcome::Succeeded(None)
            }
            // Settles by hand, and is interrupted before the reply.
            "cut" => {
                assert!(message.discard().now_or_never().is_none());
                AttemptOutcome::Succeeded(None)
            }
            "again" => {
                message.retry().await.unwrap();
                AttemptOutcome::Succeeded(None)
            }
            "panic" => panic!("as requested"),
            // Ignores its cancellation.
            "hang" => {
                self.0.gate.acquire().await.unwrap().forget();
                AttemptOutcome::Succeeded(None)
            }
            "wait" => {
                tokio::select! {
                    permit = self.0.gate.acquire() => permit.unwrap().forget(),
                    () = message.cancelled() => self.note(format!("{text} cancelled")),
                }
                AttemptOutcome::Succeeded(None)
            }
            _ => AttemptOutcome::Succeeded(None),
        }
    }
}

/// A Redis server for one test.
pub(crate) struct SubscriberFixture {
    pub(crate) server: RedisServer,
    pub(crate) probe: Probe,
}

impl SubscriberFixture {
    pub(crate) fn new() -> Self {
        Self::of(RedisServer::start())
    }

    pub(crate) fn of(server: RedisServer) -> Self {
        Self { server, probe: Probe::new() }
    }

    /// Starts a worker with this subscriber and nothing else.
    pub(crate) async fn worker(&self, def: SubscriberDef) -> RunningWorker {
        self.worker_of(WorkerConfig::new().concurrency(8), def).await
    }

    pub(crate) async fn worker_of(&self, config: WorkerConfig, def: SubscriberDef) -> RunningWorker {
        self.worker_for::<Scripted>(config, def).await
    }

    pub(crate) async fn worker_for<S: Subscriber>(
        &self,
        mut config: WorkerConfig,
        def: SubscriberDef,
    ) -> RunningWorker {
        config.poll = Duration::from_millis(20);
        let config = config.subscribe_url(self.server.messages_url());
        let mut app = App::new();
        app.only_registered().state(self.probe.clone()).subscribe_with::<S>(|declared| *declared = def);
        let client = Client::connect("sqlite::memory:").unwrap();
        let worker = Worker::new(client, app, config).unwrap().start().await.unwrap();
        let ready = worker.readiness();
        eventually("it reads", || async { ready.is_ready().then_some(()) }).await;
        worker
    }

    /// Appends an entry of one field.
    pub(crate) fn append(&self, payload: &str) -> String {
        self.server.command(&["XADD", KEY, "*", "payload", payload])
    }

    /// Pushes a value.
    pub(crate) fn push(&self, value: &str) {
        self.server.command::<()>(&["LPUSH", KEY, value]);
    }

    /// Waits until the handler has received this message in this attempt.
    pub(crate) async fn handled(&self, note: &str) {
        self.handled_times(note, 1).await;
    }

    pub(crate) async fn handled_times(&self, note: &str, times: usize) {
        let seen = || async { (self.count(note) >= times).then_some(()) };
        eventually(&format!("{times} times {note:?} in {:?}", self.probe.notes()), seen).await;
    }

    pub(crate) fn count(&self, note: &str) -> usize {
        self.probe.notes().iter().filter(|seen| *seen == note).count()
    }

    /// Waits until a command returns this value.
    pub(crate) async fn answers<T: redis::FromRedisValue + PartialEq>(&self, command: &[&str], expected: T) {
        let asked = || async { (self.server.command::<T>(command) == expected).then_some(()) };
        eventually(&format!("{command:?} answers as expected"), asked).await;
    }

    /// How many entries are pending.
    pub(crate) fn pending(&self) -> i64 {
        let (count, _, _, _): (i64, redis::Value, redis::Value, redis::Value) =
            self.server.command(&["XPENDING", KEY, GROUP]);
        count
    }

    pub(crate) async fn settled(&self) {
        eventually("nothing is pending", || async { (self.pending() == 0).then_some(()) }).await;
    }

    /// Waits until a counter of the worker has this value. The worker counts after the server has replied.
    pub(crate) async fn counts(&self, worker: &RunningWorker, what: impl Fn(&SubscriberStats) -> u64, expected: u64) {
        let counted = || async { (what(&worker.subscriber_stats()[0]) == expected).then_some(()) };
        eventually(&format!("{expected} in {:?}", worker.subscriber_stats()), counted).await;
    }

    /// Fields and values of every entry of a stream.
    pub(crate) fn entries(&self, stream: &str) -> Vec<Vec<String>> {
        let entries: Vec<(String, Vec<String>)> = self.server.command(&["XRANGE", stream, "-", "+"]);
        entries.into_iter().map(|(_, fields)| fields).collect()
    }

    pub(crate) fn list(&self, key: &str) -> Vec<String> {
        self.server.command(&["LRANGE", key, "0", "-1"])
    }

    pub(crate) fn monitor(&self) -> Monitor {
        Monitor::start(&self.server)
    }

    /// The executed commands that settle messages, in order, without their further arguments.
    pub(crate) fn settling(&self, monitor: &mut Monitor) -> Vec<String> {
        let settles = |command: &String| {
            ["XADD", "XACK", "LPUSH", "LREM", "RPUSH", "ZADD", "PUBLISH", "SPUBLISH", "XCLAIM", "ZREM"]
                .iter()
                .any(|name| command.starts_with(&format!("\"{name}\"")))
        };
        let mut seen = monitor.seen(&self.server);
        seen.retain(settles);
        // Tidying and renewals may run at any time, and settle nothing.
        let is_tidying = |command: &str| command.contains(":consumers") || command.ends_with(r#""JUSTID""#);
        seen.retain(|command| !is_tidying(command) && !is_permission_check(command));
        seen.into_iter().map(|command| command.replace('"', "")).collect()
    }
}

/// On Redis 6.2, a subscriber checks its permission for XACK by acknowledging an id that no entry can have.
pub(crate) fn is_permission_check(command: &str) -> bool {
    command.ends_with(r#""0-0""#)
}

/// The subscriber with these options changed.
pub(crate) fn with(mut def: SubscriberDef, change: impl FnOnce(&mut SubscriberDef)) -> SubscriberDef {
    change(&mut def);
    def
}

/// The subscriber on a source of another kind.
pub(crate) fn reading(form: SubscriptionForm, source: &'static str) -> SubscriberDef {
    let mut def = subscriber_def("scripted", form, source);
    def.group = if form.is_stream() { GROUP } else { "" };
    def
}

pub(crate) fn claiming(idle: Duration) -> SubscriberDef {
    with(reading(SubscriptionForm::Claiming, KEY), |def| def.min_idle = Some(idle))
}

pub(crate) fn stream() -> SubscriberDef {
    Scripted::DEF
}

pub(crate) fn reliable(idle: Duration) -> SubscriberDef {
    with(reading(SubscriptionForm::ReliableList, KEY), |def| def.min_idle = Some(idle))
}
