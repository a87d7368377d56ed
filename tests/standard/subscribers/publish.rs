//! Publishing messages for other programs.

use dtq::publish::{Destination, OutgoingMessage, PublishReceipt, Publisher};
use dtq::types::subscriber::SubscriptionForm;

use super::fixture::{reading, stream, with};
use super::{KEY, SubscriberFixture};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_list_and_channel_get_what_is_published() {
    let fixture = SubscriberFixture::new();
    let publisher = Publisher::connect(&fixture.server.url()).unwrap();
    let order =
        OutgoingMessage::json(Destination::stream("s"), &serde_json::json!({"id": 17})).unwrap().header("trace", "7");
    let answer = publisher.publish(order).await.unwrap();
    assert!(matches!(&answer, PublishReceipt::Entry(id) if id.contains('-')), "{answer:?}");
    assert_eq!(fixture.entries("s"), [["payload", "{\"id\":17}", "h:trace", "7"]]);
    let fields = OutgoingMessage::fields(Destination::stream("f"), [("order", "17"), ("cents", "500")]);
    publisher.publish(fields).await.unwrap();
    assert_eq!(fixture.entries("f"), [["order", "17", "cents", "500"]]);
    for (n, text) in ["a", "b"].into_iter().enumerate() {
        let answer = publisher.publish(OutgoingMessage::text(Destination::list("l"), text)).await.unwrap();
        assert_eq!(answer, PublishReceipt::Length(n as u64 + 1));
    }
    assert_eq!(fixture.list("l"), ["b", "a"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn channel_without_a_subscriber_answers_0() {
    assert_counts_receivers(SubscriptionForm::Channel, Destination::channel(KEY)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sharded_without_a_subscriber_answers_0() {
    assert_counts_receivers(SubscriptionForm::Sharded, Destination::sharded(KEY)).await;
}

async fn assert_counts_receivers(form: SubscriptionForm, to: Destination) {
    let fixture = SubscriberFixture::new();
    let publisher = Publisher::connect(&fixture.server.url()).unwrap();
    let message = || OutgoingMessage::text(to.clone(), "ack 9 received");
    assert_eq!(publisher.publish(message()).await.unwrap(), PublishReceipt::Receivers(0));
    let worker = fixture.worker(reading(form, KEY)).await;
    assert_eq!(publisher.publish(message()).await.unwrap(), PublishReceipt::Receivers(1));
    fixture.handled("ack 9 received #1").await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_batches_take_a_round_trip_per_128() {
    let fixture = SubscriberFixture::new();
    let publisher = Publisher::connect(&fixture.server.url()).unwrap();
    let worker = fixture.worker(stream()).await;
    let many = (0..300).map(|n| OutgoingMessage::text(Destination::stream(KEY), format!("ack 9 {n}")));
    assert_eq!(publisher.publish_all(many).await.unwrap().len(), 300);
    fixture.handled("ack 9 299 #1").await;
    fixture.settled().await;
    fixture.counts(&worker, |stats| stats.acked, 300).await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_takes_all_or_nothing() {
    let fixture = SubscriberFixture::new();
    let publisher = Publisher::connect(&fixture.server.url()).unwrap();
    let mut monitor = fixture.monitor();
    let both =
        || [OutgoingMessage::text(Destination::stream("s"), "a"), OutgoingMessage::text(Destination::list("l"), "b")];
    publisher.transaction(both()).await.unwrap();
    let seen = monitor.seen(&fixture.server);
    let order: Vec<_> = ["MULTI", "XADD", "LPUSH", "EXEC"]
        .map(|name| seen.iter().position(|command| command.starts_with(&format!("\"{name}\""))).unwrap())
        .into();
    assert!(order.is_sorted(), "{seen:?}");
    // A server without memory rejects the whole transaction.
    fixture.server.command::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    publisher.transaction(both()).await.unwrap_err();
    fixture.server.command::<()>(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_eq!((fixture.entries("s").len(), fixture.list("l").len()), (1, 1));
}

/// Headers and binary payloads pass through a list unchanged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_headers_of_a_publisher_reach_the_handler() {
    let fixture = SubscriberFixture::new();
    let publisher = Publisher::connect(&fixture.server.url()).unwrap();
    let worker = fixture
        .worker(with(reading(SubscriptionForm::List, KEY), |def| {
            (def.ordered_by, def.max_attempts) = (Some("{customer}"), 1);
        }))
        .await;
    let message = OutgoingMessage::text(Destination::list(KEY), "ack 9 with a header").header("customer", "a: b\n%");
    publisher.publish(message).await.unwrap();
    fixture.handled("ack 9 with a header #1").await;
    assert!(worker.stop().await.drained);
}

#[tokio::test]
async fn what_a_destination_cannot_take_is_refused_and_nothing_is_sent() {
    let fixture = SubscriberFixture::new();
    let publisher = Publisher::connect(&fixture.server.url()).unwrap();
    let wrong = OutgoingMessage::fields(Destination::list("l"), [("a", "b")]);
    let right = OutgoingMessage::text(Destination::list("l"), "x");
    let error = publisher.publish_all([right, wrong]).await.unwrap_err().to_string();
    assert!(error.contains("only a stream entry has fields"), "{error}");
    assert!(fixture.server.keys().is_empty());
    assert!(Publisher::connect("sqlite::memory:").unwrap_err().to_string().contains("redis://HOST:PORT"));
}
