//! Simple lists: reading a value removes it from the server.

use std::time::Duration;

use dtq::types::Backoff;
use dtq::types::subscriber::{SubscriberDef, SubscriptionForm};
use dtq_tests::eventually;

use super::fixture::{reading, with};
use super::{KEY, SubscriberFixture};

fn list() -> SubscriberDef {
    reading(SubscriptionForm::List, KEY)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_ack_retry_and_drop_are_unsupported() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(list()).await;
    let mut monitor = fixture.monitor();
    fixture.push("hand");
    fixture.handled_times("hand unsupported", 3).await;
    fixture.counts(&worker, |stats| stats.acked, 1).await;
    assert_eq!(fixture.settling(&mut monitor), [format!("LPUSH {KEY} hand")], "nothing is sent");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_error_comes_back_to_the_list_after_the_backoff() {
    let fixture = SubscriberFixture::new();
    let minute = Backoff::Fixed(Duration::from_secs(60));
    let worker = fixture.worker(with(list(), |def| def.backoff = minute)).await;
    let mut monitor = fixture.monitor();
    fixture.push("error 1");
    fixture.handled("error 1 #1").await;
    fixture.answers(&["ZCARD", "{orders}:delayed"], 1).await;
    fixture.server.advance(Duration::from_secs(60));
    fixture.handled("error 1 #2").await;
    let seen = fixture.settling(&mut monitor);
    assert!(seen[1].starts_with("ZADD {orders}:delayed "), "{seen:?}");
    assert_eq!(seen[2], format!("LPUSH {KEY} dtq/1\\ndtq-retries: 1\\n\\nerror 1"));
    assert!(seen[3].starts_with("ZREM {orders}:delayed "), "{seen:?}");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_over_the_cap_is_a_dead_letter() {
    let fixture = SubscriberFixture::new();
    let worker = fixture
        .worker(with(list(), |def| {
            def.max_attempts = 1;
            def.dead_letter = Some("dead");
        }))
        .await;
    fixture.push("panic");
    let dead = || async { fixture.list("dead").pop() };
    let dead = eventually("it is a dead letter", dead).await;
    assert!(dead.contains("dtq-kind: panic\n") && dead.ends_with("\n\npanic"), "{dead}");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_values_are_handled_in_the_order_of_their_pushing() {
    let fixture = SubscriberFixture::new();
    (0..50).for_each(|n| fixture.push(&format!("ack 9 {n}")));
    let worker = fixture.worker_of(dtq::WorkerConfig::new().concurrency(1), list()).await;
    fixture.handled("ack 9 49 #1").await;
    let expected: Vec<_> = (0..50).map(|n| format!("ack 9 {n} #1")).collect();
    assert_eq!(fixture.probe.notes(), expected);
    assert!(worker.stop().await.drained);
}
