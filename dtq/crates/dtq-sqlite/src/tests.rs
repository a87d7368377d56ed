//! What is particular to this store; the shared contract is checked by the conformance suite.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use dtq_core::build;
use dtq_core::internal::clock::{Clock, ManualClock};
use dtq_core::store::{
    ActionOutcome, ActionRequest, AdminStore, BATCH, Claim, EnqueueOutcome, EventQuery, LogStore, SearchStore,
    SettleOutcome, Settlement, StoreError, TaskQuery, TaskStore, TelemetryStore, Transition, WaitRequest,
};
use dtq_core::types::{
    Actor, Delivery, ErrorKind, EventCursor, EventKind, Failure, NewTask, Policy, Priority, QueueName, Status, TaskId,
    Timestamp, Unique, UniqueMode, WorkerId,
};
use futures_util::FutureExt;
use uuid::Uuid;

use super::*;
use crate::errors::JobError;
use crate::operations::enqueue;

/// A directory that is removed at the end of its test.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub(crate) fn new() -> Self {
        let dir = std::env::temp_dir().join(format!("dtq-sqlite-{}", Uuid::new_v4().simple()));
        std::fs::create_dir(&dir).unwrap();
        Self(dir)
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.0.join("tasks.db")
    }

    fn open(&self) -> SqliteStore {
        SqliteStore::open(self.file(), SqliteOptions::default()).unwrap()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn queue() -> QueueName {
    QueueName::new("q").unwrap()
}

fn task() -> NewTask {
    NewTask::new(queue(), "work", &b"{}"[..])
}

/// Enqueues a task that no key and no limit keeps out.
async fn add(store: &SqliteStore, task: NewTask) -> TaskId {
    match store.enqueue(vec![task]).await.unwrap().remove(0) {
        EnqueueOutcome::New(id) => id,
        other => panic!("{other:?}"),
    }
}

fn claim(max: usize) -> Claim {
    let worker = WorkerId::named("w");
    Claim {
        reclaim_until: Some(Timestamp::MAX),
        sweep: true,
        accepts_suspect: true,
        ..Claim::new(queue(), worker, max, Duration::from_secs(30))
    }
}

async fn one(store: &SqliteStore) -> Delivery {
    store.claim(claim(1)).await.unwrap().deliveries.remove(0)
}

async fn settle(store: &SqliteStore, delivery: &Delivery, transition: Transition) -> SettleOutcome {
    store.settle(vec![Settlement { delivery: delivery.clone(), transition }]).await.unwrap()[0]
}

fn by_hand() -> (SqliteStore, ManualClock) {
    let clock = ManualClock::new();
    let options = SqliteOptions { clock: Clock::Manual(clock.clone()), ..SqliteOptions::default() };
    (SqliteStore::in_memory(options).unwrap(), clock)
}

#[tokio::test]
async fn a_failing_job_spoils_only_itself() {
    let scratch = Scratch::new();
    let store = scratch.open();
    // The writer sleeps in the first job, so the others surely share its transaction.
    let slow = store.write("test", |_| {
        std::thread::sleep(Duration::from_millis(2));
        Ok(())
    });
    let before = store.write("test", move |txn| enqueue::run(txn, &[task()]));
    let bad = store.write("test", move |txn| {
        enqueue::run(txn, &[task()])?;
        Err::<(), _>(JobError::Data("no".into()))
    });
    let after = store.enqueue(vec![task(), task()]);
    let (before, bad, after) = tokio::join!(before, bad, after);
    slow.await.unwrap();
    assert_eq!((before.unwrap().len(), after.unwrap().len()), (1, 2));
    assert!(matches!(bad, Err(StoreError::Corrupt { .. })));
    assert_eq!(store.queue_status(&queue()).await.unwrap().stats.queued, 3);
    assert_eq!(store.claim(claim(9)).await.unwrap().deliveries.len(), 3);
}

#[tokio::test]
async fn a_claim_without_free_slots_wakes_another_worker() {
    let (store, _) = by_hand();
    store.enqueue(vec![task()]).await.unwrap();
    let listener = store.shared.waiters.listen(&[queue()]);
    store.claim(claim(0)).await.unwrap();
    assert_eq!(listener.notified().now_or_never(), Some(waiters::WakeReason::Task(0)));
    one(&store).await;
    let listener = store.shared.waiters.listen(&[queue()]);
    store.claim(claim(0)).await.unwrap();
    assert_eq!(listener.notified().now_or_never(), None, "nothing is ready");
}

#[tokio::test]
async fn another_handle_s_enqueue_wakes_a_waiter() {
    let scratch = Scratch::new();
    let waiting = scratch.open();
    let other = scratch.open();
    for _ in 0..5 {
        let wait = WaitRequest {
            kind: Default::default(),
            queues: vec![queue()],
            timeout: Duration::from_secs(3600),
            unknown: Vec::new(),
        };
        let waiter = tokio::spawn({
            let waiting = waiting.clone();
            async move { waiting.wait(wait).await }
        });
        tokio::time::sleep(Duration::from_millis(30)).await;
        assert!(!waiter.is_finished());
        other.enqueue(vec![task()]).await.unwrap();
        tokio::time::timeout(Duration::from_secs(20), waiter).await.expect("it is woken").unwrap().unwrap();
        let delivery = one(&waiting).await;
        assert!(matches!(
            settle(&waiting, &delivery, Transition::Succeeded { result: None }).await,
            SettleOutcome::Applied(_)
        ));
    }
}

#[tokio::test]
async fn tasks_outlive_their_handle() {
    let scratch = Scratch::new();
    let id = add(&scratch.open(), task()).await;
    let record = scratch.open().get(&id).await.unwrap().unwrap();
    assert_eq!((record.status, record.payload), (Status::Queued, task().payload));
}

#[tokio::test]
async fn files_that_cannot_be_used_are_told_apart() {
    let scratch = Scratch::new();
    let text = |file: PathBuf| match SqliteStore::open(file, SqliteOptions::default()) {
        Err(error @ StoreError::Unusable { .. }) => error.to_string(),
        other => panic!("{other:?}"),
    };
    assert!(text(scratch.0.join("missing").join("x.db")).contains("directory exists"));
    let garbage = scratch.0.join("garbage");
    std::fs::write(&garbage, vec![b'g'; 10_000]).unwrap();
    assert!(text(garbage).contains("not a database"));
    let foreign = scratch.0.join("foreign");
    rusqlite::Connection::open(&foreign).unwrap().execute_batch("CREATE TABLE t (x)").unwrap();
    assert!(text(foreign).contains("another program"));
    // A dropped store would still lock the file for a moment, and the next one would then fail only at its first call.
    let newer = rusqlite::Connection::open(scratch.file()).unwrap();
    schema::install(&newer).unwrap();
    newer.pragma_update(None, "user_version", 99).unwrap();
    assert!(text(scratch.file()).contains("format 99"));
}

#[cfg(unix)]
#[tokio::test]
async fn a_file_deleted_while_open_takes_no_more_tasks() {
    let scratch = Scratch::new();
    let store = scratch.open();
    store.enqueue(vec![task()]).await.unwrap();
    std::fs::remove_file(scratch.file()).unwrap();
    let error = store.enqueue(vec![task()]).await.unwrap_err();
    assert!(error.to_string().contains("deleted, moved or replaced"), "{error}");
}

#[tokio::test]
async fn a_lock_held_too_long_is_refused_and_can_be_tried_again() {
    let scratch = Scratch::new();
    let options = SqliteOptions { busy_timeout: Duration::from_millis(50), ..SqliteOptions::default() };
    let store = SqliteStore::open(scratch.file(), options).unwrap();
    let other = rusqlite::Connection::open(scratch.file()).unwrap();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let error = store.enqueue(vec![task()]).await.unwrap_err();
    assert!(error.is_transient(), "{error}");
    other.execute_batch("COMMIT").unwrap();
    add(&store, task()).await;
}

#[tokio::test]
async fn a_second_copy_of_a_settlement_is_recognised() {
    let (store, clock) = by_hand();
    store.enqueue(vec![task()]).await.unwrap();
    let delivery = one(&store).await;
    let failure = Failure::new(ErrorKind::Error, "nul \0 inside");
    let retry = Transition::Retry { delay: Duration::from_secs(1), failure: failure.clone() };
    for _ in 0..2 {
        assert_eq!(settle(&store, &delivery, retry.clone()).await, SettleOutcome::Applied(Status::Retrying));
    }
    assert_eq!(settle(&store, &delivery, Transition::Release).await, SettleOutcome::Stale);
    clock.advance(Duration::from_secs(1));
    let second = one(&store).await;
    assert_eq!(second.lease.attempt, 2);
    assert_eq!(settle(&store, &delivery, retry).await, SettleOutcome::Stale);
    let record = store.get(&delivery.lease.task_id).await.unwrap().unwrap();
    assert_eq!((record.attempts.len(), &record.attempts[0].failure), (1, &failure));
}

#[tokio::test]
async fn the_log_is_bounded_and_read_in_pages() {
    let options = SqliteOptions { event_log_size: 1_000, ..SqliteOptions::default() };
    let store = SqliteStore::in_memory(options).unwrap();
    for _ in 0..20 {
        store.enqueue((0..BATCH).map(|_| task()).collect()).await.unwrap();
    }
    let mut seen = 0;
    let mut after = EventCursor::start();
    loop {
        let queues = vec![queue()];
        let page = store.events(build!(EventQuery { queues, after, limit: 100, wait: Duration::ZERO })).await.unwrap();
        if page.events.is_empty() {
            break;
        }
        assert!(page.events.iter().all(|event| event.kind == EventKind::Queued && event.attempt == 1));
        seen += page.events.len();
        after = page.next;
    }
    assert!((1_000..1_000 + 2 * BATCH + 256).contains(&seen), "{seen}");
}

#[tokio::test]
async fn forgotten_tasks_are_unknown_and_deleted_in_time() {
    let (store, clock) = by_hand();
    let first = add(&store, task()).await;
    let delivery = one(&store).await;
    settle(&store, &delivery, Transition::Succeeded { result: Some(Bytes::from_static(b"1")) }).await;
    assert_eq!(store.get(&first).await.unwrap().unwrap().result.unwrap(), "1");
    clock.advance(Policy::DEFAULT.retention);
    assert_eq!(store.get(&first).await.unwrap(), None);
    add(&store, task()).await;
    let rows = |txn: &mut Txn<'_>| txn.conn.query_one("SELECT count(*) FROM tasks", (), |row| row.get::<i64>(0));
    assert_eq!(store.write("test", rows).await.unwrap(), 1);
}

#[tokio::test]
async fn the_id_of_a_deleted_task_is_not_given_out_again() {
    let (store, _) = by_hand();
    let policy = build!(Policy { retention: Duration::ZERO, ..Policy::DEFAULT });
    let mut ids = Vec::new();
    for _ in 0..3 {
        ids.push(add(&store, build!(NewTask { policy, ..task() })).await);
        settle(&store, &one(&store).await, Transition::Succeeded { result: None }).await;
    }
    assert_eq!(ids[0].time(), ids[2].time(), "the clock stands still");
    assert!(ids.is_sorted_by(|a, b| a < b), "{ids:?}");
}

#[tokio::test]
async fn an_id_that_differs_in_one_part_is_of_no_task() {
    let (store, _) = by_hand();
    let id = add(&store, task()).await;
    assert!(store.get(&id).await.unwrap().is_some());
    let time = id.time();
    let number = id.number();
    let other = QueueName::new("other").unwrap();
    add(&store, NewTask::new(other.clone(), "work", "{}")).await;
    for wrong in [
        TaskId::new(other, id.priority(), time, number),
        TaskId::new(queue(), Priority::HIGHEST, time, number),
        TaskId::new(queue(), id.priority(), time + 1, number),
        TaskId::new(queue(), id.priority(), time, number + 1),
        TaskId::new(queue(), id.priority(), u64::MAX, u64::MAX),
    ] {
        assert_eq!(store.get(&wrong).await.unwrap(), None, "{wrong}");
        let cancel = ActionRequest::cancel(&wrong, false, Actor::new("", ""));
        assert_eq!(cancel.send_one(&store).await.unwrap(), ActionOutcome::NotFound, "{wrong}");
    }
}

#[tokio::test]
async fn a_lost_worker_s_task_is_taken_over_until_its_attempts_are_used_up() {
    let (store, clock) = by_hand();
    let policy = build!(Policy { max_attempts: Some(2), ..Policy::DEFAULT });
    add(&store, build!(NewTask { policy, ..task() })).await;
    let first = one(&store).await;
    clock.advance(Duration::from_secs(30));
    let second = one(&store).await;
    assert!(second.reclaimed && second.lease.attempt == 2 && second.lease.token != first.lease.token);
    assert_eq!(settle(&store, &first, Transition::Release).await, SettleOutcome::Stale);
    clock.advance(Duration::from_secs(30));
    assert!(store.claim(claim(1)).await.unwrap().deliveries.is_empty());
    let letters = store.list(TaskQuery::new(queue(), Status::DeadLettered, 9)).await.unwrap().tasks;
    let kind = letters[0].last_failure.as_ref().unwrap().kind;
    assert_eq!((letters.len(), kind, letters[0].attempt), (1, ErrorKind::WorkerLost, 2));
    let stats = store.queue_status(&queue()).await.unwrap().stats;
    assert_eq!((stats.unfinished(), stats.dead_lettered), (0, 1));
}

/// Sets the keys of the latest task back, as requeueing it would.
async fn reassign_keys(store: &SqliteStore, id: &TaskId) {
    let id = id.clone();
    let again = move |txn: &mut Txn<'_>| {
        let queue_txn = txn.queue(id.queue())?.expect("a queue");
        let head = queue_txn.find_task(&id)?.expect("a task");
        queue_txn.reassign_keys(&head)
    };
    store.write("test", again).await.unwrap();
}

#[tokio::test]
async fn a_requeued_task_owns_its_keys_again() {
    let (store, clock) = by_hand();
    let keyed =
        || build!(NewTask { unique: Some(Unique::new("u", UniqueMode::UntilFinished)), ..task().idempotent("k") });
    let first = add(&store, keyed()).await;
    settle(&store, &one(&store).await, Transition::Failed { failure: Failure::new(ErrorKind::Error, "x") }).await;
    reassign_keys(&store, &first).await;
    // The key does not lapse any more, and the unique key is taken.
    clock.advance(Duration::from_secs(7 * 24 * 3600));
    assert_eq!(store.find_by_key(&queue(), "k").await.unwrap().idempotent.values().next(), Some(&first));
    let owned = "SELECT count(*) FROM keys WHERE is_owner = 1 AND expires_at = 9223372036854775807";
    let owned = move |txn: &mut Txn<'_>| txn.conn.query_one(owned, (), |row| row.get::<i64>(0));
    assert_eq!(store.write("test", owned).await.unwrap(), 2);
}
