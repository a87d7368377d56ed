//! Most successes take a fast path, on which the worker encodes their records. It must leave the same data as the
//! general path.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtq::store::{DeclaredLimits, SettleOutcome, Settlement, Transition};
use dtq::types::limits::GroupLimits;
use dtq::types::{Delivery, NewTask, OnDeadLetter, Status, Timestamp};
use dtq_tests::{Monitor, RedisServer, World, failure, task};
use serde_json::{Value, json};

#[derive(Clone, Copy, PartialEq)]
enum Path {
    Fast,
    General,
}

/// Returns tasks with every option that the fast path accepts.
fn all_kinds(path: Path) -> Vec<NewTask> {
    let builders = [
        task("plain"),
        task("options").max_attempts(2).timeout(Duration::from_secs(30)).no_dead_letter(),
        task("binary").payload(&b"\n\xff\0\"}"[..]),
        task("urgent").priority(9),
        task("forgotten").retention(Duration::ZERO),
        task("brief").retention(Duration::from_secs(90)),
        task("keyed").key("small"),
        task("keyed").key("large \" ü").payload("7".repeat(300)),
        task("keyed").key("forgotten").retention(Duration::ZERO),
        task("grouped").group("shop 1"),
        task("unique").unique("a/b"),
        task("latest").latest("k"),
        task("latest").latest("l"),
        task("ordered").ordered("shop 2", OnDeadLetter::Hold),
        task("expiring").ttl(Duration::from_secs(600)),
        task("traced"),
    ];
    // A due time in the past changes nothing, except that the enqueue decodes the options.
    let builders = builders.map(|task| if path == Path::General { task.at(Timestamp::from_millis(1)) } else { task });
    let mut tasks = Vec::from(builders.map(dtq_tests::TaskBuilder::build));
    let with_metadata = tasks.last_mut().unwrap();
    with_metadata.metadata.insert("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
    with_metadata.metadata.insert("request", "a-b \"é\" {c}");
    with_metadata.on_failure = Some(dtq::types::FailureHandler::new("alert", "failed").into());
    tasks
}

async fn settle(w: &World, path: Path, deliveries: &[Delivery], transitions: &[Transition]) -> Vec<SettleOutcome> {
    let settlements = deliveries.iter().cloned().zip(transitions.iter().cloned().cycle());
    let settlements = settlements.map(|(mut delivery, transition)| {
        if path == Path::General {
            // The token ends with the options, from which the worker learns which path to take.
            delivery.lease.token.push('?');
        }
        Settlement { delivery, transition }
    });
    w.store().settle(settlements.collect()).await.unwrap()
}

/// Returns a stored text. If it begins with a line of JSON, the order of its fields does not count.
fn parsed(text: &[u8]) -> Value {
    let (head, body) = text.split_at(text.iter().position(|&byte| byte == b'\n').unwrap_or(text.len()));
    let head = serde_json::from_slice(head).unwrap_or_else(|_| json!(head.escape_ascii().to_string()));
    json!([head, body.escape_ascii().to_string()])
}

/// Returns the value of each key of the default queue, with its time to live.
fn dump(server: &RedisServer) -> BTreeMap<String, (Value, i64)> {
    let value = |key: &str| match &*server.command::<String>(&["TYPE", key]) {
        "string" => parsed(&server.command::<Vec<u8>>(&["GET", key])),
        "hash" => {
            let fields: BTreeMap<String, Vec<u8>> = server.command(&["HGETALL", key]);
            fields.into_iter().map(|(name, text)| (name, parsed(&text))).collect()
        }
        // The ids in a member of `prunable:<status>` may have any order.
        "zset" => {
            let members: Vec<String> = server.command(&["ZRANGE", key, "0", "-1", "WITHSCORES"]);
            let mut words: Vec<_> = members.iter().flat_map(|member| member.split(' ')).collect();
            words.sort_unstable();
            json!(words)
        }
        "stream" => json!(server.command::<u64>(&["XLEN", key])),
        "set" => json!(server.command::<BTreeSet<String>>(&["SMEMBERS", key])),
        _ => json!(server.command::<Vec<String>>(&["LRANGE", key, "0", "-1"])),
    };
    let keys = server.keys().into_iter().filter(|key| key.starts_with("dtq:{default}:") && !key.contains(":sent:"));
    keys.map(|key| (key.clone(), (value(&key), server.command(&["PTTL", &key])))).collect()
}

/// Runs the tasks on each path, on servers whose clocks stand at the same time, and compares what they store.
/// `prepare` runs before the enqueue, and `meanwhile` between the claim and the settlement.
async fn assert_same(prepare: impl AsyncFn(&World), meanwhile: impl AsyncFn(&World, &mut Vec<Delivery>)) {
    let transitions = [
        Transition::Succeeded { result: None },
        Transition::Succeeded { result: Some("\"a\nresult\"".into()) },
        Transition::Succeeded { result: Some("".into()) },
        Transition::Retry { delay: Duration::from_secs(60), failure: failure("not yet") },
    ];
    let worlds = [World::redis().await, World::redis().await];
    let mut now = worlds[0].now();

    // Each task gets each transition.
    for round in 0..transitions.len() {
        now = now.plus(Duration::from_secs(1));
        let mut transitions = transitions.clone();
        transitions.rotate_left(round);
        let mut results = Vec::new();
        for (w, path) in worlds.iter().zip([Path::Fast, Path::General]) {
            w.server().command::<()>(&["FLUSHALL"]);
            w.server().stop_clock(now);
            prepare(w).await;
            let ids = w.enqueue_new(all_kinds(path)).await;
            let mut deliveries = w.claim(ids.len()).await;
            assert_eq!(deliveries.len(), ids.len());
            meanwhile(w, &mut deliveries).await;

            w.server().stop_clock(now.plus(Duration::from_millis(7)));
            let outcomes = settle(w, path, &deliveries, &transitions).await;
            let stored = dump(w.server());
            let repeated = settle(w, path, &deliveries, &transitions).await;
            let mut tasks = Vec::new();
            for id in &ids {
                tasks.push((format!("{:?}", w.get(id).await), w.events_of(id).await));
            }
            results.push((outcomes, stored, repeated, tasks, w.stats().await));
        }
        assert_eq!(results[0], results[1]);
    }
}

#[tokio::test]
async fn raw_keys_both_paths_store_the_same() {
    assert_same(async |_| {}, async |_, _| {}).await;
}

#[tokio::test]
async fn raw_keys_both_paths_release_the_same_permits() {
    let limit = async |w: &World| {
        let groups = Some(GroupLimits::new(Some(1), None));
        w.declare_limits("grouped", DeclaredLimits { groups, ..DeclaredLimits::default() }).await;
        w.declare_limit("keyed", Some(3)).await;
    };
    assert_same(limit, async |_, _| {}).await;
}

#[tokio::test]
async fn raw_keys_both_paths_store_the_same_after_renewals_reports_and_cancellations() {
    let meanwhile = async |w: &World, deliveries: &mut Vec<Delivery>| {
        for three in deliveries.as_chunks::<3>().0 {
            w.renew(&[&three[0].lease]).await;
            w.report_everything(&three[1]).await;
            w.cancel(&three[2].lease.task_id).await;
        }
    };
    assert_same(async |_| {}, meanwhile).await;
}

#[tokio::test]
async fn raw_keys_both_paths_reject_the_same_stale_leases() {
    let release_some = async |w: &World, deliveries: &mut Vec<Delivery>| {
        for delivery in deliveries.iter().step_by(3) {
            w.release(delivery).await;
        }
    };
    assert_same(async |_| {}, release_some).await;
}

/// Replaces each attempt with a later one: a retry, or the same attempt after a snooze.
async fn run_again(w: &World, deliveries: &mut Vec<Delivery>, is_retry: bool) {
    for delivery in &*deliveries {
        if is_retry { w.retry(delivery, Duration::ZERO).await } else { w.snooze(delivery, Duration::ZERO).await }
    }
    let count = deliveries.len();
    *deliveries = w.claim(count).await;
    assert_eq!(deliveries.len(), count);
}

#[tokio::test]
async fn raw_keys_both_paths_store_the_same_in_later_attempts() {
    for is_retry in [true, false] {
        assert_same(async |_| {}, async |w, deliveries| run_again(w, deliveries, is_retry).await).await;
    }
}

#[tokio::test]
async fn raw_keys_both_paths_start_the_same_successors() {
    for successor in [|| task("latest").latest("k"), || task("ordered").ordered("shop 2", OnDeadLetter::Hold)] {
        assert_same(async |_| {}, async |w, _| drop(w.enqueue(successor()).await)).await;
    }
}

/// Without this, the tests above could compare a path with itself.
#[tokio::test]
async fn raw_keys_only_the_general_path_reads_the_stream() {
    for path in [Path::Fast, Path::General] {
        let w = World::redis().await;
        w.enqueue_new(all_kinds(path)).await;
        let mut deliveries = w.claim(100).await;
        let mut retried = deliveries.split_off(8);
        run_again(&w, &mut retried, true).await;
        deliveries.extend(retried);
        let mut monitor = Monitor::start(w.server());
        settle(&w, path, &deliveries, &[Transition::Succeeded { result: Some("1".into()) }]).await;
        let reads = monitor.seen(w.server()).iter().any(|line| line.contains("XRANGE"));
        assert_eq!(reads, path == Path::General);
    }
}

#[tokio::test]
async fn raw_keys_one_call_stores_the_records_of_several_tenths_of_a_second() {
    let w = World::redis().await;
    let mut ids = Vec::new();
    for count in [5, 1, 2, 9] {
        ids.extend(w.enqueue_many(count, || task("a")).await);
        w.advance(Duration::from_millis(100));
    }
    settle(&w, Path::Fast, &w.claim(100).await, &[Transition::Succeeded { result: None }]).await;
    for id in &ids {
        assert_eq!(w.status(id).await, Status::Succeeded);
    }
}

#[tokio::test]
async fn raw_keys_scattered_successes_are_found_among_other_running_tasks() {
    let w = World::redis().await;
    w.enqueue_many(256, || task("a")).await;
    let running = [w.claim(128).await, w.claim(128).await].concat();
    let ended = [0, 1, 2, 40, 41, 130, 131, 200, 255].map(|position| running[position].clone());
    for stale in [1, 4, 8] {
        w.release(&ended[stale]).await;
    }

    let outcomes = settle(&w, Path::Fast, &ended, &[Transition::Succeeded { result: None }]).await;
    let applied = outcomes.iter().map(|outcome| *outcome == SettleOutcome::Applied(Status::Succeeded));
    assert_eq!(applied.collect::<Vec<_>>(), [true, false, true, true, false, true, true, true, false]);
    let stats = w.stats().await;
    assert_eq!((stats.succeeded, stats.queued, stats.running), (6, 3, 247));
}
