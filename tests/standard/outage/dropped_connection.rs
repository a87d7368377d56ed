//! Load balancers that drop a connection between a producer and its server.

use std::time::Duration;

use dtq::{Client, EnqueueError, Handle};
use dtq_tests::{Forgotten, lasting};

use super::producers::Producer;

#[dtq::task]
async fn waits_here(mark: String) {
    drop(mark);
}

#[dtq::task(idempotency_key = "{mark}")]
async fn has_a_key(mark: String) {
    drop(mark);
}

#[dtq::task(retention = "0s")]
async fn is_forgotten_at_its_end(mark: String) {
    drop(mark);
}

impl Producer {
    /// The server has loaded the library already, so it stores the next task with the first command.
    async fn knows_the_library() -> Self {
        let producer = Self::new().await;
        producer.enqueue("first").await.unwrap();
        producer
    }

    async fn enqueue(&self, mark: &str) -> Result<Handle<()>, EnqueueError> {
        waits_here::enqueue(mark.into()).on(&self.client).await
    }

    /// Asserts the number of tasks on the server.
    async fn assert_queued(&self, count: u64) {
        let direct = Client::connect(&self.server.url()).unwrap();
        assert_eq!(direct.queue("default").stats().await.unwrap().queued, count);
    }
}

/// Longer than the time after which a connection counts as idle, which is the time limit of a reply.
const QUIET: Duration = Duration::from_millis(5200);

#[tokio::test(flavor = "multi_thread")]
async fn the_first_enqueue_after_an_idle_time_finds_a_dropped_connection() {
    let producer = Producer::new().await;
    producer.enqueue("before").await.unwrap();
    lasting(QUIET).await;
    producer.proxy.forget(Forgotten::Silent);
    producer.enqueue("after").await.unwrap();
    is_forgotten_at_its_end::enqueue("after".into()).on(&producer.client).await.unwrap();
    producer.assert_queued(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_enqueue_on_a_connection_that_is_reset_is_repeated() {
    let producer = Producer::new().await;
    for count in 1..=3 {
        producer.proxy.forget(Forgotten::Reset);
        let handle = producer.enqueue("reset").await.unwrap();
        assert!(!handle.is_duplicate());
        producer.assert_queued(count).await;
    }
}

/// The server has stored the task when the connection breaks.
#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_enqueue_stores_each_task_once() {
    let producer = Producer::knows_the_library().await;
    producer.proxy.lose_reply_to(*b"plain-mark");
    assert!(!producer.enqueue("plain-mark").await.unwrap().is_duplicate());
    producer.proxy.lose_reply_to(*b"keyed-mark");
    let keyed = has_a_key::enqueue("keyed-mark".into()).on(&producer.client).await.unwrap();
    assert!(!keyed.is_duplicate());
    producer.proxy.tear_next_reply();
    assert!(!producer.enqueue("torn").await.unwrap().is_duplicate());
    producer.proxy.lose_reply_to(*b"short-mark");
    is_forgotten_at_its_end::enqueue("short-mark".into()).on(&producer.client).await.unwrap();
    producer.assert_queued(5).await;
    producer.proxy.lose_reply_to(*b"batch-300-");
    let marks = (0..600).map(|n| format!("batch-{n}-"));
    assert_eq!(waits_here::enqueue_many(marks).on(&producer.client).await.unwrap().len(), 600);
    producer.assert_queued(605).await;
    assert!(!producer.proxy.is_trap_set());
}

/// `/proc/net/tcp` names the timer of each connection; 02 is the one of keepalive.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn connections_are_kept_alive() {
    use dtq_tests::{RedisServer, eventually};

    let server = RedisServer::start();
    let client = Client::connect(&server.url()).unwrap();
    client.queues().await.unwrap();
    let remote = format!("0100007F:{:04X}", server.port());
    eventually("a keepalive timer runs", || async {
        let connections = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let mut fields = connections.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        fields.any(|fields| fields[2] == remote && fields[5].starts_with("02:")).then_some(())
    })
    .await;
}

/// Half a reply cannot be parsed, like the error of some servers that have no functions.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_returns_to_functions_after_half_a_reply() {
    let producer = Producer::knows_the_library().await;
    let id = producer.enqueue("mark").await.unwrap().id().clone();
    producer.proxy.tear_next_reply();
    let _ = producer.client.get(&id).await;

    producer.proxy.lose_reply_to(*b"FCALL");
    dtq_tests::eventually("it calls a function", async || {
        let _ = producer.client.get(&id).await;
        (!producer.proxy.is_trap_set()).then_some(())
    })
    .await;
}
