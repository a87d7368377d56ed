//! The keys of the store, and their lifetimes.

use std::time::Duration;

use dtq::store::redis::{RedisOptions, RedisStore};
use dtq::store::{Claim, EnqueueOutcome, SettleOutcome, TaskStore, Transition};
use dtq::types::event::EventKind;
use dtq::types::{Delivery, Status};
use dtq_tests::{LEASE, RETENTION, RedisServer, World, claim_request, task, worker};

/// Keys that remain when a queue is empty. Those of producers and workers expire, or are removed by the next claim.
const FIXED: [&str; 12] = [
    "format",
    "events",
    "counters",
    "priorities",
    "wake",
    "resume",
    "dead",
    "unfinished_sagas",
    "audit",
    "sweep",
    "cleanup",
    "clock",
];

pub(super) fn is_fixed(key: &str) -> bool {
    let of_queue = key.strip_prefix("dtq:{default}:").unwrap_or_default();
    let is_stream = of_queue.strip_prefix('p').is_some_and(|priority| priority.parse::<u8>().is_ok());
    key.starts_with("dtq:{@fleet}:")
        || FIXED.contains(&of_queue)
        || is_stream
        || matches!(of_queue, "declarations" | "expiry" | "alerted")
        || of_queue.starts_with("sent:")
}

fn streams(server: &RedisServer) -> Vec<String> {
    let is_stream =
        |key: &String| key.strip_prefix("dtq:{default}:p").is_some_and(|priority| priority.parse::<u8>().is_ok());
    server.keys().into_iter().filter(is_stream).collect()
}

/// The entries in a stream, and the number of pending ones.
pub(super) fn entries(server: &RedisServer, stream: &str) -> (usize, usize) {
    let pending: redis::Value = server.command(&["XPENDING", stream, "workers"]);
    let redis::Value::Array(summary) = pending else { panic!("{pending:?}") };
    let pending = redis::from_redis_value::<usize>(summary[0].clone()).unwrap();
    (server.command(&["XLEN", stream]), pending)
}

fn lives_for_ever(server: &RedisServer, key: &str) -> bool {
    server.command::<i64>(&["PTTL", key]) == -1
}

#[tokio::test]
async fn raw_keys_nothing_is_left_of_drained_tasks_without_retention() {
    let w = World::redis().await;
    for priority in [0, 5, 9] {
        w.enqueue_many(50, || task("a").retention(Duration::ZERO).no_dead_letter().priority(priority)).await;
    }
    w.enqueue_many(20, || task("a").retention(Duration::ZERO).delay(Duration::from_secs(60))).await;
    w.advance(Duration::from_secs(60));
    let deliveries = w.drain(claim_request(64)).await;
    for (n, delivery) in deliveries.iter().enumerate() {
        match n % 5 {
            0 => w.drop_task(delivery).await,
            1 => w.retry(delivery, Duration::ZERO).await,
            2 => w.snooze(delivery, Duration::ZERO).await,
            3 => w.release(delivery).await,
            _ => w.succeed(delivery).await,
        }
    }
    for delivery in w.drain(claim_request(64)).await {
        w.succeed(&delivery).await;
    }
    let server = w.server();
    let left: Vec<_> = server.keys().into_iter().filter(|key| !is_fixed(key)).collect();
    assert_eq!(left, [""; 0], "only documented, fixed keys stay");
    for stream in streams(server) {
        assert_eq!(entries(server, &stream), (0, 0), "{stream}");
    }
    assert!(!server.keys().iter().any(|key| key.starts_with("dtq:{default}:due")));
}

#[tokio::test]
async fn raw_keys_nothing_unfinished_has_a_time_to_live() {
    let w = World::redis().await;
    for status in [Status::Delayed, Status::Queued, Status::Running, Status::Retrying] {
        w.create_with_status(status).await;
    }
    let held = w.running(task("renewed")).await;
    w.renew(&[&held.lease]).await;
    w.cancel(&held.lease.task_id).await;
    w.running(task("lost").queue("lost")).await;
    let snoozed = w.running(task("snoozed")).await;
    w.snooze(&snoozed, Duration::from_secs(60)).await;
    let released = w.running(task("released").queue("released")).await;
    w.release(&released).await;
    w.report_everything(&w.running(task("tells").queue("tells")).await).await;
    w.advance(LEASE * 2);
    let lost = Claim { queue: dtq_tests::queue("lost"), sweep: true, ..claim_request(1) };
    assert_eq!(w.claim_with(lost).await.deliveries.len(), 1);
    let keys = w.server().keys();
    assert!(keys.iter().any(|key| key.contains(":reports:")) && keys.iter().any(|key| key.contains(":log:")));
    // These do not belong to a task.
    let others = ["}:cancelled", "}:watch", "}:sent:", "}:suspects_from"];
    for key in keys.iter().filter(|key| !others.iter().any(|other| key.contains(other))) {
        assert!(lives_for_ever(w.server(), key), "{key} has a time to live");
    }
}

#[tokio::test]
async fn raw_keys_nothing_is_left_when_the_retention_is_over() {
    for retention in [Duration::ZERO, RETENTION] {
        let w = World::redis().await;
        w.every_end_and_after(retention).await;
        let left: Vec<_> = w.server().keys().into_iter().filter(|key| !is_fixed(key)).collect();
        assert_eq!(left, [""; 0], "retention {retention:?}");
        assert_eq!(w.server().command::<usize>(&["XLEN", "dtq:{default}:dead"]), 0);
        assert_eq!(entries(w.server(), "dtq:{default}:p5"), (0, 0));
    }
}

#[tokio::test]
async fn raw_keys_an_everyday_task_has_no_key_of_its_own_until_it_is_finished() {
    let w = World::redis().await;
    let first = w.running(task("a")).await;
    w.succeed(&first).await;
    let before = w.server().keys();
    let held = w.running(task("a")).await;
    assert_eq!(w.server().keys(), before);
    w.succeed(&held).await;
    let new: Vec<_> = w.server().keys().into_iter().filter(|key| !before.contains(key)).collect();
    assert!(new.iter().all(|key| key.contains(":done:")), "{new:?}");
}

#[tokio::test]
async fn raw_keys_what_is_finished_lives_for_its_retention() {
    let w = World::redis().await;
    for status in Status::ALL.into_iter().filter(|status| status.is_terminal()) {
        let before = w.server().keys();
        w.create_with_status(status).await;
        let longest =
            if status == Status::DeadLettered { dtq::types::Policy::DEAD_LETTER_RETENTION } else { RETENTION };
        let records = w.server().keys().into_iter().filter(|key| key.contains(":done:") && !before.contains(key));
        for key in records {
            let left = w.server().command::<i64>(&["PTTL", &key]);
            assert!(left > 0, "{key} of a task that is {status} lives for ever");
            assert!(u128::try_from(left).unwrap() <= longest.as_millis(), "{key}: {left} ms");
        }
    }
}

#[tokio::test]
async fn raw_keys_of_a_queue_share_its_hash_tag() {
    let w = World::redis().await;
    // Backwards, so that no earlier task affects a later one.
    for status in Status::ALL.into_iter().rev() {
        w.create_as(status, task("a").queue("high")).await;
    }
    for key in w.server().keys() {
        assert!(key.starts_with("dtq:{high}:") || key.starts_with("dtq:{@fleet}:"), "{key}");
    }
}

#[tokio::test]
async fn raw_keys_begin_with_the_prefix_and_two_prefixes_are_two_worlds() {
    let server = RedisServer::start();
    let store = |prefix: &str| {
        let options = RedisOptions::default().prefix(prefix);
        RedisStore::connect(&server.url(), options).unwrap()
    };
    let one = store("one");
    let two = store("two");
    let new = task("a").build();
    one.enqueue(vec![new.clone()]).await.unwrap();
    let replies = two.enqueue(vec![new]).await.unwrap();
    let [EnqueueOutcome::New(id)] = &replies[..] else { panic!("{replies:?}") };
    let claimed = one.claim(claim_request(10)).await.unwrap();
    assert_eq!(claimed.deliveries.len(), 1);
    assert_eq!(two.get(id).await.unwrap().unwrap().status, Status::Queued);
    assert!(server.keys().iter().all(|key| key.starts_with("one:{") || key.starts_with("two:{")));
}

const STREAM: &str = "dtq:{default}:p5";

/// A task in its second attempt. The entry of a first attempt names no task, so a copy of it is a task of its own.
pub(super) async fn retried(w: &World) -> Delivery {
    let first = w.running(task("a")).await;
    w.retry(&first, Duration::ZERO).await;
    w.claim_one().await
}

/// Copies the only entry of the default queue and priority, as a producer that repeats an `XADD` would.
pub(super) fn copy_entry(server: &RedisServer) {
    let mut entries: Vec<(String, Vec<String>)> = server.command(&["XRANGE", STREAM, "-", "+", "COUNT", "1"]);
    let (_, fields) = entries.remove(0);
    let mut words = vec!["XADD", STREAM, "*"];
    words.extend(fields.iter().map(String::as_str));
    let _: String = server.command(&words);
}

#[tokio::test]
async fn raw_keys_a_copied_entry_is_absorbed_and_does_not_disturb_its_task() {
    let w = World::redis().await;
    let held = retried(&w).await;
    copy_entry(w.server());
    assert!(w.drain(claim_request(10)).await.is_empty());
    assert_eq!(w.renew(&[&held.lease]).await, [dtq::store::RenewOutcome::Renewed]);
    assert_eq!(w.stats().await.running, 1);
    w.succeed(&held).await;
    let kinds = w.events_of(&held.lease.task_id).await;
    assert_eq!(kinds.iter().filter(|&&kind| kind == EventKind::DuplicateAbsorbed).count(), 1, "{kinds:?}");
    assert_eq!(kinds.iter().filter(|&&kind| kind == EventKind::Started).count(), 2, "{kinds:?}");
    assert_eq!(entries(w.server(), STREAM), (0, 0));
}

#[tokio::test]
async fn raw_keys_a_copy_left_after_the_end_is_absorbed() {
    let w = World::redis().await;
    let held = retried(&w).await;
    copy_entry(w.server());
    w.succeed(&held).await;
    assert!(w.drain(Claim { sweep: true, ..claim_request(10) }).await.is_empty());
    assert_eq!(w.events_of(&held.lease.task_id).await.last(), Some(&EventKind::DuplicateAbsorbed));
    assert_eq!(entries(w.server(), STREAM), (0, 0));
}

#[tokio::test]
async fn raw_keys_a_copy_that_a_dead_worker_read_is_absorbed() {
    let w = World::redis().await;
    let held = retried(&w).await;
    copy_entry(w.server());
    let _: redis::Value =
        w.server().command(&["XREADGROUP", "GROUP", "workers", "dead", "COUNT", "10", "STREAMS", STREAM, ">"]);
    w.succeed(&held).await;
    w.advance(LEASE * 2);
    assert!(w.sweep(10).await.is_empty());
    assert_eq!(w.events_of(&held.lease.task_id).await.last(), Some(&EventKind::DuplicateAbsorbed));
    assert_eq!(entries(w.server(), STREAM), (0, 0));
}

#[tokio::test]
async fn raw_keys_an_entry_that_another_program_wrote_is_not_lost() {
    let w = World::redis().await;
    w.running(task("a")).await;
    let _: String = w.server().command(&["XADD", STREAM, "*", "made by hand", "not json", "options", "{broken"]);
    assert!(w.claim(10).await.is_empty());
    let letters = w.dead_letters().await;
    assert_eq!(letters.len(), 1, "{letters:?}");
    let record = w.record(&letters[0].id).await;
    assert_eq!((record.task.as_str(), record.payload.as_ref()), ("made by hand", &b"not json"[..]));
    assert!(letters[0].last_failure.as_ref().unwrap().message.contains("{broken"), "{letters:?}");
}

#[tokio::test]
async fn raw_keys_a_running_task_whose_entry_was_deleted_ends_and_frees_nothing_of_others() {
    let w = World::redis().await;
    let held = w.running(task("a")).await;
    let _: i64 = w.server().command(&["DEL", STREAM]);
    assert_eq!(w.settle(&held, Transition::Succeeded { result: None }).await, SettleOutcome::Stale);
    let next = w.running(task("b")).await;
    w.succeed(&next).await;
}

#[tokio::test]
async fn raw_keys_dead_workers_consumers_do_not_pile_up() {
    let w = World::redis().await;
    for n in 0..60 {
        w.enqueue(task("a")).await;
        let claim = Claim { worker: worker(&format!("short-lived-{n}")), ..claim_request(1) };
        let delivery = w.claim_with(claim).await.deliveries.remove(0);
        w.succeed(&delivery).await;
    }
    let keeper = w.running(task("a")).await;
    for _ in 0..3 {
        w.advance(Duration::from_secs(1200));
        w.renew(&[&keeper.lease]).await;
        w.claim_with(Claim { worker: worker("live"), sweep: true, ..claim_request(1) }).await;
    }
    let consumers: Vec<redis::Value> = w.server().command(&["XINFO", "CONSUMERS", STREAM, "workers"]);
    assert!(consumers.len() <= 3, "{} consumers are left of 62 workers", consumers.len());
    w.succeed(&keeper).await;
}

#[tokio::test]
async fn raw_keys_the_event_log_is_bounded() {
    let options = RedisOptions::default().event_log_size(100);
    let w = World::redis().await;
    let store = RedisStore::connect(&w.server().url(), options).unwrap();
    for _ in 0..600 {
        store.enqueue(vec![task("a").build()]).await.unwrap();
    }
    // The server trims whole nodes of up to 100 entries, so the length is approximate.
    let length = w.server().command::<usize>(&["XLEN", "dtq:{default}:events"]);
    assert!((100..=300).contains(&length), "{length}");
    assert!(!w.events(&[dtq_tests::queue("default")]).await.is_empty());
}

#[tokio::test]
async fn raw_keys_a_result_is_stored_as_it_came() {
    let w = World::redis().await;
    let held = w.running(task("a").payload("[1,2]")).await;
    w.settle(&held, Transition::Succeeded { result: Some("[9007199254740993]".into()) }).await;
    let id = held.lease.task_id.to_string().replace("default:", "");
    let key = w.server().keys().into_iter().find(|key| key.contains(":done:")).unwrap();
    let record: String = w.server().command(&["HGET", &key, &id]);
    assert!(record.ends_with("\n[1,2][9007199254740993]"), "{record}");
}
