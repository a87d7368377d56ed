//! Every form of a subscriber, with all that can be chained on it.

use dtq::Subscriber;
use dtq::prelude::*;
use dtq::types::subscriber::{StartPosition, SubscriberDef, SubscriptionForm};
use std::time::Duration;

#[dtq::subscriber(stream = "orders", group = "billing")]
async fn least(order: String) {
    drop(order);
}

#[dtq::subscriber(
    stream = "orders",
    group = "billing",
    start = "new",
    min_idle = "60s",
    payload = "data",
    headers = "x-",
    trim = true
)]
async fn most(order: String) -> Outcome {
    drop(order);
    Outcome::Ack
}

#[dtq::subscriber(stream = "orders", group = "billing", start = "1526919030474-0")]
fn after(_: String) {}

#[dtq::subscriber(claiming = "orders", group = "billing", min_idle = "1m30s")]
async fn claims(_: String) -> Outcome {
    Outcome::Retry
}

#[dtq::subscriber(reliable_list = "jobs", min_idle = "30s")]
async fn reliable(_: Vec<u8>) -> Outcome {
    Outcome::Drop
}

#[dtq::subscriber(list = "jobs")]
async fn list(_: String) -> Result<(), TaskError> {
    Err(TaskError::with_backoff(Duration::from_secs(1), "busy"))
}

#[dtq::subscriber(channel = "news")]
async fn channel(_: String) -> Result<(), TaskError> {
    Ok(())
}

#[dtq::subscriber(pattern = "news.*", retry_to = "news.again")]
async fn pattern(_: String) -> Result<(), TaskError> {
    Ok(())
}

#[dtq::subscriber(sharded = "news")]
async fn sharded(_: String) {}

fn def<S: Subscriber>() -> SubscriberDef {
    S::DEF
}

#[test]
fn every_form_is_what_it_says() {
    let most = def::<most>();
    assert_eq!((most.form, most.source, most.group), (SubscriptionForm::Stream, "orders", "billing"));
    assert_eq!((most.payload, most.headers, most.start, most.trim), ("data", "x-", StartPosition::New, true));
    assert_eq!(most.min_idle, Some(Duration::from_secs(60)));
    assert_eq!(def::<after>().start, StartPosition::After("1526919030474-0"));
    assert_eq!(def::<claims>().min_idle, Some(Duration::from_secs(90)));
    assert_eq!(def::<reliable>().form, SubscriptionForm::ReliableList);
    let pattern = def::<pattern>();
    assert_eq!(
        (pattern.form, pattern.source, pattern.retry_to),
        (SubscriptionForm::Pattern, "news.*", Some("news.again"))
    );
    let asks = [
        def::<least>().needs_ack,
        def::<most>().needs_ack,
        def::<claims>().needs_ack,
        def::<list>().needs_ack,
        def::<channel>().needs_ack,
    ];
    assert_eq!(asks, [false, true, true, false, false]);
    let names = [def::<sharded>().name, def::<pattern>().name];
    assert_eq!(names, ["sharded", "pattern"]);
}
