//! Channels, patterns and sharded channels.

use std::time::Duration;

use dtq::WorkerConfig;
use dtq::types::Backoff;
use dtq::types::subscriber::SubscriptionForm;
use dtq_tests::{RedisServer, eventually};

use super::fixture::{reading, with};
use super::{KEY, SubscriberFixture};

const SOON: Backoff = Backoff::Fixed(Duration::from_millis(50));

/// Publishes a message, and returns the number of receivers.
fn publish(server: &RedisServer, command: &str, channel: &str, text: &str) -> i64 {
    server.command(&[command, channel, text])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn channel_ack_retry_and_drop_are_unsupported() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(reading(SubscriptionForm::Channel, KEY)).await;
    let mut monitor = fixture.monitor();
    assert_eq!(publish(&fixture.server, "PUBLISH", KEY, "hand"), 1);
    fixture.handled_times("hand unsupported", 3).await;
    assert_eq!(fixture.settling(&mut monitor), [format!("PUBLISH {KEY} hand")], "nothing is sent");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn channel_error_comes_back_to_the_channel() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(with(reading(SubscriptionForm::Channel, KEY), |def| def.backoff = SOON)).await;
    let mut monitor = fixture.monitor();
    publish(&fixture.server, "PUBLISH", KEY, "error 1");
    fixture.handled("error 1 #2").await;
    assert_eq!(fixture.settling(&mut monitor)[1], format!("PUBLISH {KEY} dtq/1\\ndtq-retries: 1\\n\\nerror 1"));
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pattern_error_goes_to_the_channel_that_it_names() {
    let fixture = SubscriberFixture::new();
    let mut pattern = reading(SubscriptionForm::Pattern, "orders.*");
    pattern.retry_to = Some("orders.again");
    pattern.backoff = SOON;
    let worker = fixture.worker(pattern).await;
    let mut monitor = fixture.monitor();
    publish(&fixture.server, "PUBLISH", "orders.eu", "error 1");
    fixture.handled("error 1 #2").await;
    assert!(fixture.settling(&mut monitor)[1].starts_with("PUBLISH orders.again dtq/1"));
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sharded_error_comes_back_to_the_channel() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(with(reading(SubscriptionForm::Sharded, KEY), |def| def.backoff = SOON)).await;
    let mut monitor = fixture.monitor();
    publish(&fixture.server, "SPUBLISH", KEY, "error 1");
    fixture.handled("error 1 #2").await;
    assert!(fixture.settling(&mut monitor)[1].starts_with(&format!("SPUBLISH {KEY} dtq/1")));
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn channel_over_the_cap_is_published_to_the_dead_letters() {
    let fixture = SubscriberFixture::new();
    let worker = fixture
        .worker(with(reading(SubscriptionForm::Channel, KEY), |def| {
            def.max_attempts = 1;
            def.dead_letter = Some("dead");
        }))
        .await;
    let mut monitor = fixture.monitor();
    publish(&fixture.server, "PUBLISH", KEY, "error");
    fixture.counts(&worker, |stats| stats.dead_lettered, 1).await;
    assert!(fixture.settling(&mut monitor)[1].starts_with("PUBLISH dead dtq/1\\ndtq-source: orders\\n"));
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn channel_messages_that_a_shutdown_leaves_unfinished_become_dead_letters() {
    let fixture = SubscriberFixture::new();
    let config = WorkerConfig::new().concurrency(1).drain_timeout(Duration::from_millis(10));
    let worker = fixture.worker_of(config, reading(SubscriptionForm::Channel, KEY)).await;
    publish(&fixture.server, "PUBLISH", KEY, "wait");
    fixture.handled("wait #1").await;
    (0..3).for_each(|_| assert_eq!(publish(&fixture.server, "PUBLISH", KEY, "ack"), 1));
    assert!(!worker.stop().await.drained);
    let dead = fixture.list("{orders}:dead");
    assert_eq!(dead.iter().filter(|letter| letter.contains("its worker has stopped")).count(), 4, "{dead:?}");
}

async fn retry_that_waits_at_a_shutdown_becomes_a_dead_letter(form: SubscriptionForm, command: &str) {
    let fixture = SubscriberFixture::new();
    let late = Backoff::Fixed(Duration::from_hours(1));
    let worker = fixture.worker(with(reading(form, KEY), |def| def.backoff = late)).await;
    publish(&fixture.server, command, KEY, "error");
    fixture.counts(&worker, |stats| stats.retried, 1).await;
    assert!(worker.stop().await.drained);
    assert!(fixture.list("{orders}:dead").concat().contains("its worker has stopped"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn channel_retry_that_waits_at_a_shutdown_becomes_a_dead_letter() {
    retry_that_waits_at_a_shutdown_becomes_a_dead_letter(SubscriptionForm::Channel, "PUBLISH").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sharded_retry_that_waits_at_a_shutdown_becomes_a_dead_letter() {
    retry_that_waits_at_a_shutdown_becomes_a_dead_letter(SubscriptionForm::Sharded, "SPUBLISH").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pattern_retry_to_a_channel_without_subscribers_counts_as_a_dead_letter() {
    let fixture = SubscriberFixture::new();
    let mut pattern = reading(SubscriptionForm::Pattern, "orders.*");
    pattern.retry_to = Some("elsewhere");
    pattern.backoff = SOON;
    let worker = fixture.worker(pattern).await;
    publish(&fixture.server, "PUBLISH", "orders.eu", "error");
    fixture.counts(&worker, |stats| stats.dead_lettered, 1).await;
    assert!(worker.stop().await.drained);
}

/// The number of subscribers.
fn subscribers(server: &RedisServer) -> Option<i64> {
    let answer: (String, i64) = server.try_command(&["PUBSUB", "NUMSUB", KEY]).ok()?;
    Some(answer.1)
}

/// The worker subscribes again after a lost connection, also when its first attempts fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn channel_is_listened_to_again_after_the_connection_broke() {
    let mut fixture = SubscriberFixture::new();
    let worker = fixture.worker(reading(SubscriptionForm::Channel, KEY)).await;
    for _ in 0..3 {
        fixture.server.command::<i64>(&["CLIENT", "KILL", "TYPE", "pubsub"]);
        let received = || async { (publish(&fixture.server, "PUBLISH", KEY, "ack 9 broken") == 1).then_some(()) };
        eventually("it is subscribed again", received).await;
    }
    fixture.server.kill().unwrap();
    fixture.server.start_again().unwrap();
    eventually("it is subscribed again", || async { subscribers(&fixture.server).filter(|count| *count == 1) }).await;
    publish(&fixture.server, "PUBLISH", KEY, "ack 9 restarted");
    fixture.handled("ack 9 restarted #1").await;
    assert!(worker.stop().await.drained);
}
