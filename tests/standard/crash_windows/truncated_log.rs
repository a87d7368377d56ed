//! The server dies while it settles a task, so its append-only file ends in the middle. After a restart, the settlement
//! is either complete or missing.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use dtq::store::redis::{RedisOptions, RedisStore};
use dtq::store::{
    EventQuery, LogStore, SearchStore, SettleOutcome, Settlement, TaskQuery, TaskStore, TelemetryStore, Transition,
};
use dtq::types::event::{EventCursor, EventKind};
use dtq::types::{Attempt, QueueStats, Status, TaskId};
use dtq_tests::{DEFAULT, RedisServer, Reply, claim_request, failure, queue, task};

/// How a step begins in the file.
const BEGIN: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";

/// The distance in bytes between two cuts, besides those between commands. It does not divide usual lengths.
const STRIDE: usize = 17;

/// Everything that a settlement writes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Seen {
    status: Status,
    attempts: Vec<Attempt>,
    result: Option<bytes::Bytes>,
    stats: QueueStats,
    letters: usize,
    events: Vec<EventKind>,
}

async fn look(server: &RedisServer, id: &TaskId) -> Seen {
    let store = RedisStore::connect(&server.url(), RedisOptions::default()).unwrap();
    let record = store.get(id).await.unwrap().unwrap();
    let letters = TaskQuery::new(queue(DEFAULT), Status::DeadLettered, 10);
    let events = EventQuery::new(vec![queue(DEFAULT)], EventCursor::start()).limit(100);
    Seen {
        status: record.status,
        attempts: record.attempts,
        result: record.result,
        stats: store.queue_status(&queue(DEFAULT)).await.unwrap().stats,
        letters: store.list(letters).await.unwrap().tasks.len(),
        events: store.events(events).await.unwrap().events.into_iter().map(|event| event.kind).collect(),
    }
}

/// The file that Redis 7 appends to.
fn log_of(server: &RedisServer) -> PathBuf {
    let files = std::fs::read_dir(server.dir().join("appendonlydir")).unwrap();
    let mut files = files.map(|entry| entry.unwrap().path());
    files.find(|path| path.to_string_lossy().ends_with(".incr.aof")).unwrap()
}

/// Where to cut: before each command of the last step, and at other places in it.
fn cuts(log: &[u8]) -> BTreeSet<usize> {
    let begin = log.windows(BEGIN.len()).rposition(|window| window == BEGIN).unwrap();
    let commands = (begin..log.len()).filter(|&at| log[at] == b'*' && log[..at].ends_with(b"\r\n"));
    commands.chain((begin..log.len()).step_by(STRIDE)).chain([log.len() - 1]).collect()
}

async fn cut_everywhere(transition: Transition, status: Status) {
    let mut server = RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "always"]);
    let store = RedisStore::connect(&server.url(), RedisOptions::default()).unwrap();
    let id = store.enqueue(vec![task("a").build()]).await.unwrap()[0].id().clone();
    let delivery = store.claim(claim_request(1)).await.unwrap().deliveries.remove(0);
    let before = look(&server, &id).await;
    assert_eq!(before.status, Status::Running);
    let answer = store.settle(vec![Settlement { delivery, transition }]).await.unwrap();
    assert_eq!(answer, [SettleOutcome::Applied(status)]);
    let after = look(&server, &id).await;
    assert!(before.stats != after.stats && before.events != after.events, "{after:?}");
    server.kill().unwrap();
    let path = log_of(&server);
    let log = std::fs::read(&path).unwrap();
    let cuts = cuts(&log);
    assert!(cuts.len() > 30, "{cuts:?}");
    for cut in cuts {
        assert_eq!(restarted(&mut server, &path, &log[..cut], &id).await, before, "cut at {cut} of {}", log.len());
    }
    assert_eq!(restarted(&mut server, &path, &log, &id).await, after);
}

/// The data of a server that was started with this file.
async fn restarted(server: &mut RedisServer, path: &std::path::Path, log: &[u8], id: &TaskId) -> Seen {
    std::fs::write(path, log).unwrap();
    server.start_again().unwrap();
    let seen = look(server, id).await;
    server.kill().unwrap();
    seen
}

pub(super) async fn within_the_settle_of_a_success_a_cut_log_holds_all_or_nothing() {
    cut_everywhere(Transition::Succeeded { result: Some("1".into()) }, Status::Succeeded).await;
}

pub(super) async fn within_the_settle_of_a_retry_a_cut_log_holds_all_or_nothing() {
    let delay = Duration::from_secs(3600);
    cut_everywhere(Transition::Retry { delay, failure: failure("not yet") }, Status::Retrying).await;
}

pub(super) async fn within_the_settle_of_a_dead_letter_a_cut_log_holds_all_or_nothing() {
    cut_everywhere(Transition::Failed { failure: failure("no way") }, Status::DeadLettered).await;
}
