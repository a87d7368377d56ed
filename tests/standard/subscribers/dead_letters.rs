//! Dead letters: messages without attempts left, undecodable ones, and permanent errors.

use std::collections::HashMap;
use std::time::Duration;

use dtq::WorkerConfig;
use dtq::types::Backoff;
use dtq::types::subscriber::{SubscriberDef, SubscriptionForm};
use dtq_tests::eventually;

use super::fixture::{claiming, reading, reliable, stream, with};
use super::{GROUP, KEY, SubscriberFixture};

fn options(def: SubscriberDef) -> SubscriberDef {
    with(def, |def| (def.max_attempts, def.backoff) = (3, Backoff::Fixed(Duration::ZERO)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_over_the_cap_by_the_header_of_its_copies_writes_a_dead_letter_then_sends_xack() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(with(options(stream()), |def| def.dead_letter = Some("dead"))).await;
    let mut monitor = fixture.monitor();
    let first = fixture.append("error");
    fixture.handled("error #3").await;
    fixture.settled().await;
    let seen = fixture.settling(&mut monitor);
    let ids: Vec<(String, Vec<String>)> = fixture.server.command(&["XREVRANGE", KEY, "+", "-", "COUNT", "1"]);
    let acked = seen.iter().position(|command| *command == format!("XACK {KEY} {GROUP} {}", ids[0].0)).unwrap();
    assert!(seen[..acked].iter().any(|command| command.starts_with("XADD dead * payload error")), "{seen:?}");
    let dead = fixture.entries("dead").remove(0).join(" ");
    for tag in [
        "h:dtq-source orders",
        "h:dtq-kind error",
        "h:dtq-reason as requested",
        "h:dtq-attempts 3",
        &format!("h:dtq-id {first}"),
    ] {
        assert!(dead.contains(tag), "{tag}: {dead}");
    }
    fixture.counts(&worker, |stats| stats.dead_lettered, 1).await;
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_source_keeps_an_undecodable_message_by_default() {
    let idle = Duration::from_secs(60);
    let forms = [SubscriptionForm::List, SubscriptionForm::Channel].map(|form| reading(form, KEY));
    for def in [stream(), claiming(idle), reliable(idle)].into_iter().chain(forms) {
        let fixture = SubscriberFixture::new();
        let worker = fixture.worker(def).await;
        if def.form.is_stream() {
            fixture.append("undecodable");
        } else if def.form.is_channel() {
            let publish = || fixture.server.command::<u32>(&["PUBLISH", KEY, "undecodable"]);
            eventually("the worker listens", async || (publish() == 1).then_some(())).await;
        } else {
            fixture.push("undecodable");
        }
        fixture.counts(&worker, |stats| stats.dead_lettered, 1).await;
        let dead = if def.form.is_stream() {
            fixture.entries("{orders}:dead:billing").concat()
        } else {
            fixture.list("{orders}:dead")
        };
        assert!(dead.concat().contains("dtq-kind"), "{}: {dead:?}", def.form);
        assert!(worker.stop().await.drained);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_over_the_cap_without_dead_letters_is_dropped_and_counted() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(with(options(stream()), |def| def.keeps_dead_letters = false)).await;
    fixture.append("error");
    fixture.handled("error #3").await;
    fixture.settled().await;
    fixture.counts(&worker, |stats| stats.dropped, 1).await;
    // A retry is counted when its reply arrives, which may be after the next attempt.
    fixture.counts(&worker, |stats| stats.retried, 2).await;
    assert_eq!((worker.subscriber_stats()[0].dead_lettered, fixture.entries("{orders}:dead:billing").len()), (0, 0));
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_panic_is_an_attempt_that_failed() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(with(options(stream()), |def| def.dead_letter = Some("dead"))).await;
    fixture.append("panic");
    fixture.handled("panic #3").await;
    fixture.settled().await;
    let dead = fixture.entries("dead").remove(0).join(" ");
    assert!(
        dead.contains("h:dtq-kind panic") && dead.contains("fixture.rs:") && dead.contains("as requested"),
        "{dead}"
    );
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_timeout_is_an_attempt_that_failed() {
    let fixture = SubscriberFixture::new();
    let limit = Duration::from_millis(50);
    let worker = fixture
        .worker(with(options(stream()), |def| {
            def.timeout = Some(limit);
            def.max_attempts = 1;
            def.dead_letter = Some("dead");
        }))
        .await;
    fixture.append("wait");
    fixture.handled("wait #1").await;
    fixture.settled().await;
    assert!(fixture.entries("dead")[0].join(" ").contains("h:dtq-kind timeout"));
    assert!(worker.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_permanent_error_is_a_dead_letter_at_once() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(with(options(stream()), |def| def.dead_letter = Some("dead"))).await;
    for what in ["fatal", "undecodable"] {
        fixture.append(what);
        fixture.handled(&format!("{what} #1")).await;
    }
    fixture.settled().await;
    let kinds: Vec<_> = fixture.entries("dead").iter().map(|fields| fields.join(" ")).collect();
    assert_eq!(kinds.len(), 2);
    assert!(kinds.iter().any(|fields| fields.contains("h:dtq-kind permanent")), "{kinds:?}");
    assert!(kinds.iter().any(|fields| fields.contains("h:dtq-kind undecodable")), "{kinds:?}");
    assert!(worker.stop().await.drained);
}

/// If a dead letter cannot be written, its message stays pending until the problem is solved.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_dead_letter_that_cannot_be_written_keeps_its_message_pending() {
    let fixture = SubscriberFixture::new();
    fixture.server.command::<()>(&["SET", "dead", "no stream"]);
    let worker = fixture.worker(with(options(stream()), |def| def.dead_letter = Some("dead"))).await;
    fixture.append("fatal");
    fixture.handled("fatal #1").await;
    fixture.append("ack 9");
    fixture.handled("ack 9 #1").await;
    eventually("only that one is pending", || async { (fixture.pending() == 1).then_some(()) }).await;
    fixture.server.command::<()>(&["DEL", "dead"]);
    fixture.settled().await;
    assert_eq!(fixture.entries("dead").len(), 1);
    assert!(worker.stop().await.drained);
}

/// The message must not be lost between its copy and its acknowledgement.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_retry_whose_copy_is_refused_stays_pending_until_the_copy_is_written() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(options(stream())).await;
    fixture.server.command::<()>(&["ACL", "SETUSER", "messages", "-xadd"]);
    fixture.append("error 1");
    fixture.handled("error 1 #1").await;

    // After the second refusal, the worker has handled the first one.
    let refused_twice = || async { (refused_commands(&fixture) >= 2).then_some(()) };
    eventually("the copy is refused twice", refused_twice).await;
    assert_eq!((fixture.pending(), fixture.entries(KEY).len()), (1, 1), "neither copied nor acknowledged");

    fixture.server.command::<()>(&["ACL", "SETUSER", "messages", "+xadd"]);
    fixture.handled("error 1 #2").await;
    fixture.settled().await;
    assert_eq!(fixture.entries(KEY).len(), 2);
    assert!(worker.stop().await.drained);
}

/// Returns how many commands the server has refused because of an ACL.
fn refused_commands(fixture: &SubscriberFixture) -> i64 {
    let log: Vec<HashMap<String, redis::Value>> = fixture.server.command(&["ACL", "LOG"]);
    log.iter().map(|entry| if let redis::Value::Int(count) = entry["count"] { count } else { 0 }).sum()
}

/// A message that cannot be settled keeps its slot, so the subscriber would never free any memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_retried_and_dead_lettered_on_a_server_without_free_memory() {
    let idle = Duration::from_secs(600);
    let delayed = with(options(reliable(idle)), |def| def.backoff = Backoff::Fixed(Duration::from_millis(1)));
    for def in [options(stream()), options(reading(SubscriptionForm::List, KEY)), options(reliable(idle)), delayed] {
        let fixture = SubscriberFixture::new();
        let is_stream = def.form == SubscriptionForm::Stream;
        let def = with(def, |def| def.dead_letter = Some("dead"));
        let worker = fixture.worker_of(WorkerConfig::new().concurrency(1), def).await;
        let send = |text| if is_stream { drop(fixture.append(text)) } else { fixture.push(text) };
        send("wait");
        fixture.handled("wait #1").await;
        send("error");
        fixture.server.command::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
        fixture.probe.open(1);
        fixture.answers(&[if is_stream { "XLEN" } else { "LLEN" }, "dead"], 1).await;
        assert!(worker.stop().await.drained);
    }
}

/// A dead letter is a new message: its reader starts with attempt 1 and may be of any group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_dead_letter_of_a_retried_message_is_read_by_another_group_as_a_first_attempt() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(with(options(stream()), |def| def.dead_letter = Some("dead"))).await;
    let of_dead = with(reading(SubscriptionForm::Stream, "dead"), |def| def.group = "operators");
    let reader = fixture.worker(with(of_dead, |def| def.max_attempts = 1)).await;
    fixture.append("error 3");
    fixture.append("error");
    fixture.handled("error #3").await;
    fixture.handled_times("error #1", 2).await;
    assert!(worker.stop().await.drained && reader.stop().await.drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_dead_letter_of_a_retried_message_is_read_as_a_first_attempt() {
    let fixture = SubscriberFixture::new();
    let idle = Duration::from_secs(600);
    let worker = fixture.worker(with(options(reliable(idle)), |def| def.dead_letter = Some("dead"))).await;
    let of_dead = with(reliable(idle), |def| def.source = "dead");
    let reader = fixture.worker(with(of_dead, |def| def.max_attempts = 1)).await;
    fixture.push("error");
    fixture.handled("error #3").await;
    fixture.handled_times("error #1", 2).await;
    assert!(worker.stop().await.drained && reader.stop().await.drained);
}

/// A retry by hand in the last attempt creates a dead letter that says so, and does not blame a dead worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_claiming_and_reliable_list_retried_by_hand_in_the_last_attempt_are_dead_letters() {
    for def in [stream(), claiming(Duration::from_secs(600)), reliable(Duration::from_secs(600))] {
        let fixture = SubscriberFixture::new();
        let worker = fixture
            .worker(with(options(def), |def| {
                def.max_attempts = 1;
                def.dead_letter = Some("dead");
            }))
            .await;
        match def.form {
            SubscriptionForm::ReliableList => fixture.push("again"),
            _ => drop(fixture.append("again")),
        }
        fixture.counts(&worker, |stats| stats.dead_lettered, 1).await;
        let dead = match def.form {
            SubscriptionForm::ReliableList => fixture.list("dead").remove(0).replace(": ", " "),
            _ => fixture.entries("dead").remove(0).join(" "),
        };
        assert!(dead.contains("dtq-kind retry") && dead.contains("dtq-attempts 1"), "{dead}");
        assert_eq!(fixture.probe.notes(), ["again #1"]);
        assert!(worker.stop().await.drained);
    }
}

/// The worker does not write copies and dead letters again when it repeats the acknowledgement.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_whose_xack_is_refused_writes_its_dead_letter_and_its_copy_once() {
    let fixture = SubscriberFixture::new();
    let worker = fixture.worker(with(options(stream()), |def| def.dead_letter = Some("dead"))).await;
    fixture.server.command::<()>(&["ACL", "SETUSER", "messages", "-xack"]);
    fixture.append("fatal");
    fixture.append("retry 1");
    fixture.handled("retry 1 #1").await;
    eventually("a settlement is repeated", || async { (refused_commands(&fixture) >= 4).then_some(()) }).await;
    assert_eq!(fixture.pending(), 2, "nothing could be acknowledged");
    fixture.server.command::<()>(&["ACL", "SETUSER", "messages", "+xack"]);
    fixture.handled("retry 1 #2").await;
    fixture.settled().await;
    assert_eq!((fixture.entries("dead").len(), fixture.entries(KEY).len()), (1, 3));
    assert!(worker.stop().await.drained);
}
