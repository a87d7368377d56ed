//! Streams with a consumer group, retried by copies.

use super::fixture::{is_permission_check, stream};
use super::{GROUP, KEY, SubscriberFixture};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_ack_sends_xack() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    let mut monitor = fixture.monitor();
    let id = fixture.append("ack");
    fixture.handled("ack #1").await;
    fixture.settled().await;
    let seen = fixture.settling(&mut monitor);
    assert_eq!(seen, [format!("XADD {KEY} * payload ack"), format!("XACK {KEY} {GROUP} {id}")]);
    assert!(worker.stop().await.drained);
}

/// The return value of the handler settles the message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_settled_by_hand_without_a_reply_is_not_left_pending() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    fixture.append("cut");
    fixture.handled("cut #1").await;
    fixture.settled().await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_retry_appends_a_copy_then_sends_xack() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    let mut monitor = fixture.monitor();
    let id = fixture.append("retry 1");
    fixture.handled("retry 1 #2").await;
    fixture.settled().await;
    let seen = fixture.settling(&mut monitor);
    let at =
        |command: String| seen.iter().position(|one| *one == command).unwrap_or_else(|| panic!("{command}: {seen:?}"));
    let copied = at(format!("XADD {KEY} * payload retry 1 h:dtq-retries 1 h:dtq-id {id} h:dtq-group {GROUP}"));
    assert!(copied < at(format!("XACK {KEY} {GROUP} {id}")), "{seen:?}");
    assert_eq!(seen.len(), 4, "{seen:?}");
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_drop_sends_xack() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    let mut monitor = fixture.monitor();
    let id = fixture.append("drop");
    fixture.handled("drop #1").await;
    fixture.settled().await;
    let seen = fixture.settling(&mut monitor);
    assert_eq!(seen, [format!("XADD {KEY} * payload drop"), format!("XACK {KEY} {GROUP} {id}")]);
    fixture.counts(&worker, |stats| stats.dropped, 1).await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_settles_on_another_connection_than_the_one_that_reads() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(stream()).await;
    let mut monitor = fixture.monitor();
    fixture.append("ack");
    fixture.handled("ack #1").await;
    // Read by a command that began after the monitor started.
    fixture.append("ack 9");
    fixture.handled("ack 9 #1").await;
    fixture.settled().await;
    let mut seen = monitor.seen_by(&fixture.server);
    seen.retain(|(_, command)| !is_permission_check(command));
    let who = |name: &str| -> Vec<&str> {
        let of = seen.iter().filter(|(_, command)| command.starts_with(&format!("\"{name}\"")));
        of.map(|(who, _)| who.as_str()).collect()
    };
    let reads = who("XREADGROUP");
    let settles = who("XACK");
    assert!(!reads.is_empty() && settles.len() == 2, "{seen:?}");
    assert!(reads.iter().all(|reader| *reader == reads[0] && !settles.contains(reader)), "{seen:?}");
    // After the login, no other command uses the connection that reads.
    let others = seen.iter().filter(|(who, command)| who == reads[0] && !command.contains("XREADGROUP"));
    let others: Vec<_> =
        others.filter(|(_, command)| !command.contains("AUTH") && !command.contains("SETINFO")).collect();
    assert!(others.is_empty(), "{others:?}");
    assert!(worker.stop().await.drained);
}
