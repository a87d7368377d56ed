//! Producers: an error within the time limit that names the store, and a retry that creates no second task.

use std::time::{Duration, Instant};

use dtq::{Call, Client, ClientLimits, EnqueueError};
use dtq_tests::{Fault, Proxy, RedisServer, World, lasting, promptly, task};
use rusqlite::Connection;

#[dtq::task]
async fn never_runs_here(mark: String) {
    drop(mark);
}

/// A producer behind a proxy, which is connected already.
pub(crate) struct Producer {
    pub(crate) server: RedisServer,
    pub(crate) proxy: Proxy,
    pub(crate) client: Client,
}

impl Producer {
    pub(crate) async fn new() -> Self {
        Self::with(ClientLimits::default()).await
    }

    async fn with(limits: ClientLimits) -> Self {
        let server = RedisServer::start();
        let proxy = Proxy::to(server.port()).await.unwrap();
        let client = Client::connect(&proxy.url()).unwrap().with_limits(limits);
        client.queues().await.unwrap();
        Self { server, proxy, client }
    }

    /// Repeats a call with a key until the store has its task.
    async fn sends(mut call: Call<never_runs_here>) {
        let accepted = async { while (&mut call).await.is_err() {} };
        promptly("it is accepted", accepted).await;
    }

    /// Sends a call during a fault, and again after it. Returns the error and the time until it.
    async fn sends_twice(&self, fault: impl FnOnce(), over: impl FnOnce()) -> (Duration, String) {
        let mut call = never_runs_here::enqueue("producers-mark".into()).idempotency_key("k").on(&self.client);
        fault();
        let began = Instant::now();
        let error = (&mut call).await.unwrap_err();
        let took = began.elapsed();
        over();
        Self::sends(call).await;
        assert!(matches!(&error, EnqueueError::Store { .. }), "{error:?}");
        self.assert_one_task().await;
        (took, error.to_string())
    }

    async fn assert_one_task(&self) {
        assert_eq!(self.client.queue("default").stats().await.unwrap().unfinished(), 1);
    }

    fn assert_names_the_store(&self, error: &str) {
        assert!(error.contains(&format!("the store at redis://127.0.0.1:{}", self.proxy.port())), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_lost_reply_is_an_error_and_the_retry_finds_the_task() {
    let producer = Producer::new().await;
    let (_, error) = producer.sends_twice(|| producer.proxy.lose_replies_to(*b"producers-mark", 2), || ()).await;
    producer.assert_names_the_store(&error);
    assert!(error.contains("without an idempotency key"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_torn_reply_is_an_error_and_the_retry_finds_the_task() {
    let producer = Producer::new().await;
    let (_, error) = producer.sends_twice(|| producer.proxy.tear_next_replies(2), || ()).await;
    producer.assert_names_the_store(&error);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_gone_is_an_error_at_once() {
    let producer = Producer::new().await;
    let refuse = || producer.proxy.set(Fault::Refuse);
    let allow = || producer.proxy.set(Fault::None);
    let (_, error) = producer.sends_twice(refuse, allow).await;
    producer.assert_names_the_store(&error);
    assert!(!error.contains("no reply"), "{error}");
}

/// With the default time limits.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_does_not_reply_is_an_error_after_five_seconds() {
    let producer = Producer::new().await;
    let hole = || producer.proxy.set(Fault::BlackHole);
    let over = || producer.proxy.set(Fault::None);
    let (took, error) = producer.sends_twice(hole, over).await;
    producer.assert_names_the_store(&error);
    assert!(took >= Duration::from_secs(5), "{took:?}");
    assert!(error.contains("no reply") && error.contains("within 5s"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producers_own_limit_is_kept() {
    let producer = Producer::with(ClientLimits::default().enqueue_timeout(Duration::from_millis(300))).await;
    let (took, error) = producer.sends_twice(|| producer.server.pause(), || producer.server.resume()).await;
    producer.assert_names_the_store(&error);
    assert!(took >= Duration::from_millis(300), "{took:?}");
    assert!(error.contains("no reply") && error.contains("within 300ms"), "{error}");
}

/// Servers and proxies close idle connections.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_was_closed_while_it_was_idle_is_no_error() {
    let producer = Producer::new().await;
    for killed in 0..3 {
        let _: i64 = producer.server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
        // The producer notices the closed connection within a moment, long before its next call.
        lasting(Duration::from_millis(100)).await;
        never_runs_here::enqueue("idle".into()).on(&producer.client).await.unwrap();
        assert_eq!(producer.client.queue("default").stats().await.unwrap().queued, killed + 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_broke_off_can_be_sent_again() {
    let producer = Producer::new().await;
    let keyed = |n| task("never_runs_here").key(format!("batch-{n}-")).build();
    let send = || producer.client.enqueue_raw((0..600).map(keyed).collect());
    // In the third step of five, which is repeated once.
    producer.proxy.lose_replies_to(*b"batch-300-", 2);
    send().await.unwrap_err();
    let answers = send().await.unwrap();
    assert_eq!(answers.len(), 600);
    // Several steps are sent at the same time. Any number of them may be applied, but each completely.
    let applied = answers.chunks(128).map(|step| step.iter().filter(|answer| answer.is_err()).count());
    let whole = answers.chunks(128).map(<[_]>::len);
    assert!(applied.zip(whole).all(|(applied, whole)| applied == 0 || applied == whole));
    assert_eq!(producer.client.queue("default").stats().await.unwrap().queued, 600);
}

/// The time limit of the embedded store is its busy timeout. That of the producer may be shorter.
#[tokio::test(flavor = "multi_thread")]
async fn a_locked_file_is_an_error_within_the_limit_and_the_retry_makes_no_second_task() {
    let w = World::sqlite().await;
    let limits = ClientLimits::default().enqueue_timeout(Duration::from_millis(200));
    let client = Client::with_store(w.store()).with_limits(limits);
    let other = Connection::open(w.file()).unwrap();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let mut call = never_runs_here::enqueue("locked".into()).idempotency_key("k").on(&client);
    let error = promptly("the error", &mut call).await.unwrap_err().to_string();
    assert!(error.contains("within 200ms"), "{error}");
    assert!(error.contains(&*w.file().to_string_lossy()) && error.contains("idempotency key"), "{error}");
    other.execute_batch("ROLLBACK").unwrap();
    Producer::sends(call).await;
    assert_eq!(w.stats().await.queued, 1);
}
