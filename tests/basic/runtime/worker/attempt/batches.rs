//! Tasks whose function takes many at once.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually, lasting, on_all_stores, on_simulated_time};

/// Starts only when it is full.
#[dtq::task(batch(size = 6, wait = "1h"))]
async fn batch_full(#[state] probe: &Probe, tenant: u64, #[each] documents: Vec<String>) -> usize {
    probe.note(format!("{tenant}: {}", documents.join(" ")));
    documents.len()
}

async fn a_full_batch_runs_once_whatever_the_number_of_slots(w: &World) {
    let fixture = WorkerFixture::new(w);
    let documents = |tenant: u64| (0..6).map(move |n| (tenant, format!("{tenant}.{n}")));
    let calls = documents(1).zip(documents(2)).flat_map(|(one, other)| [one, other]);
    let handles = batch_full::enqueue_many(calls).on(&fixture.client).await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(2)).await;
    for handle in &handles {
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), 6);
    }
    let mut notes = fixture.probe.notes();
    notes.sort();
    assert_eq!(notes, ["1: 1.0 1.1 1.2 1.3 1.4 1.5", "2: 2.0 2.1 2.2 2.3 2.4 2.5"]);
    worker.stop().await;
}

async fn a_stop_returns_the_tasks_that_wait_for_their_batch(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handles = batch_full::enqueue_many((0..3).map(|n| (3, n.to_string()))).on(&fixture.client).await.unwrap();
    for handle in &handles {
        fixture.reaches(handle, Status::Running).await;
    }
    assert!(handles[1].cancel("not needed").await.is_ok());
    worker.stop().await;
    let mut records = Vec::new();
    for handle in &handles {
        let record = handle.record().await.unwrap().unwrap();
        records.push((record.status, record.attempt));
    }
    assert_eq!(records, [(Status::Queued, 1), (Status::Cancelled, 1), (Status::Queued, 1)]);
    assert_eq!(fixture.probe.notes().len(), 0);
}

/// Fails if any document is bad.
#[dtq::task(batch(size = 64, wait = "1h"), max_attempts = 3, backoff = fixed("1ms"))]
async fn batch_fragile(#[state] probe: &Probe, #[each] documents: Vec<u32>) -> Result<(), TaskError> {
    probe.note(documents.len().to_string());
    if documents.contains(&13) { Err("13 is no document".into()) } else { Ok(()) }
}

async fn a_bad_task_soon_fails_alone(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handles = batch_fragile::enqueue_many(0..64).on(&fixture.client).await.unwrap();
    fixture.process().await;
    lasting(Duration::from_secs(1)).await;
    for (n, handle) in handles.iter().enumerate() {
        let end = if n == 13 { Status::DeadLettered } else { Status::Succeeded };
        assert_eq!(w.status(handle.id()).await, end, "{n}");
    }
    assert_eq!(["64", "8", "1"].map(|size| fixture.probe.count(size)), [1, 8, 8]);
}

#[dtq::task(batch(size = 10, wait = "1s"))]
async fn batch_lasting(#[state] probe: &Probe, #[each] documents: Vec<u32>) {
    probe.note(documents.len().to_string());
    tokio::time::sleep(Duration::from_secs(2)).await;
}

async fn a_batch_keeps_growing_while_it_waits_for_the_only_slot(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handles = batch_lasting::enqueue_many(0..60).on(&fixture.client).await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    lasting(Duration::from_secs(30)).await;
    assert_eq!(w.status(handles[59].id()).await, Status::Succeeded, "{:?}", fixture.probe.notes());
    worker.stop().await;
}

/// A plain function with a result for each document.
#[dtq::task(batch(size = 4, wait = "20ms"), max_attempts = 1)]
fn batch_results(#[each] documents: Vec<String>) -> Vec<Result<usize, TaskError>> {
    let length = |text: String| if text.is_empty() { Err("it is empty".into()) } else { Ok(text.len()) };
    documents.into_iter().map(length).collect()
}

async fn each_task_can_have_its_own_end(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handles = batch_results::enqueue_many(["a", "", "abc"].map(String::from)).on(&fixture.client).await.unwrap();
    // One that an earlier version enqueued with another type.
    let odd = dtq_tests::task("batch_results").payload(r#"{"documents":7}"#);
    let odd = w.enqueue(odd).await;
    let worker = fixture.worker().await;
    assert_eq!(handles[0].result(TIMEOUT).await.unwrap(), 1);
    assert!(handles[1].result(TIMEOUT).await.unwrap_err().to_string().contains("it is empty"));
    assert_eq!(handles[2].result(TIMEOUT).await.unwrap(), 3);
    eventually("it is postponed", || async { (w.status(&odd).await == Status::Delayed).then_some(()) }).await;
    worker.stop().await;
}

/// Takes longer than its time limit.
#[dtq::task(batch(size = 2, wait = "1h"), max_attempts = 1, timeout = "10ms")]
async fn batch_slow(#[each] numbers: Vec<u32>) {
    drop(numbers);
    std::future::pending::<()>().await;
}

async fn a_time_limit_applies_to_all(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handles = batch_slow::enqueue_many([1, 2]).on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    for handle in &handles {
        let error = handle.result(TIMEOUT).await.unwrap_err().to_string();
        assert!(error.contains("timeout of 10ms"), "{error}");
    }
    worker.stop().await;
}

#[dtq::test]
async fn a_test_runs_what_is_ready_as_one_batch(t: &TestApp) {
    t.state(Probe::default());
    batch_full::enqueue_many((0..3).map(|n| (7, n.to_string()))).await.unwrap();
    dtq_tests::promptly("a batch that is not full", t.drain()).await.assert_all_succeeded();
}

/// Starts only when it is full, or when the worker has too many others.
#[dtq::task(batch(size = 2, wait = "1h"), max_attempts = 1)]
async fn batch_pair(#[state] probe: &Probe, tenant: u64, #[each] documents: Vec<String>) {
    probe.note(format!("{tenant}: {}", documents.len()));
    tokio::time::sleep(Duration::from_millis(100)).await;
}

#[dtq::task]
async fn batch_other() -> u32 {
    7
}

/// Waits until a test opens its gate.
#[dtq::task]
async fn batch_gate(#[state] probe: &Probe) {
    probe.note("at the gate");
    probe.gate().await;
}

async fn batches_that_wait_do_not_block_a_worker(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(2)).await;
    let one_each = (0..6).map(|n| (n, "one".to_owned()));
    batch_pair::enqueue_many(one_each).on(&fixture.client).await.unwrap();
    // The worker collects four tasks, as many as its slots could run. The oldest batches start for the others.
    eventually("two batches start", || async { (fixture.probe.notes().len() == 2).then_some(()) }).await;
    assert_eq!(batch_other::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap(), 7);
    let last = batch_pair::enqueue(5, "two".into()).on(&fixture.client).await.unwrap();
    last.result(TIMEOUT).await.unwrap();
    assert_eq!((fixture.probe.count("5: 2"), fixture.probe.notes().len()), (1, 3));
    worker.stop().await;
}

async fn a_cancelled_task_leaves_its_batch(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let call = |text: &str| batch_pair::enqueue(1, text.into()).on(&fixture.client);
    let handle = call("one").await.unwrap();
    fixture.reaches(&handle, Status::Running).await;
    handle.cancel("not needed").await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;
    let others = [call("two").await.unwrap(), call("three").await.unwrap()];
    others[0].result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.notes(), ["1: 2"]);
    worker.stop().await;
}

async fn a_stop_returns_them_while_all_slots_are_in_use(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    let waits = batch_pair::enqueue(1, "one".into()).on(&fixture.client).await.unwrap();
    fixture.reaches(&waits, Status::Running).await;
    batch_gate::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("at the gate", 1).await;
    let stopping = tokio::spawn(worker.stop());
    fixture.reaches(&waits, Status::Queued).await;
    fixture.probe.open(1);
    stopping.await.unwrap();
}

async fn a_call_cannot_change_the_timeout_of_its_batch(w: &World) {
    let call = || batch_pair::enqueue(1, "one".into()).on(&w.client());
    for call in [call().timeout(Duration::from_millis(1)), call().no_timeout()] {
        let error = call.await.unwrap_err().to_string();
        assert!(error.contains("share one timeout"), "{error}");
    }
}

#[dtq::test]
async fn an_answer_is_given_for_each_task(t: &TestApp) {
    t.mock::<batch_results>(|call| Ok(call.documents.len() * 2));
    batch_results::enqueue_many(["a", "bb", "ccc"].map(String::from)).await.unwrap();
    assert_eq!(t.drain().await.results::<batch_results>(), [2, 4, 6]);
}

#[dtq::task(queue = "tables", batch(size = 5, wait = "10ms", concurrency = 2))]
async fn batch_limited(#[state] probe: &Probe, _table: u32, #[each] _rows: Vec<u32>) {
    probe.inside(probe.gate()).await;
}

async fn a_concurrency_limit_counts_batches_across_workers(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handles = batch_limited::enqueue_many((0..20).map(|row| (row % 6, row))).on(&fixture.client).await.unwrap();
    let start = || fixture.worker_with(WorkerFixture::config().queues([dtq_tests::queue("tables")]));
    let workers = [start().await, start().await];
    eventually("two batches run, and more are claimed", || async {
        (fixture.probe.now_inside() >= 2 && w.stats_of("tables").await.running == 15).then_some(())
    })
    .await;
    for handle in &handles {
        while let Err(dtq::ResultError::Timeout { .. }) = handle.result(Duration::from_millis(50)).await {
            fixture.probe.open(1);
        }
    }
    assert_eq!(fixture.probe.most_inside(), 2);
    for worker in workers {
        worker.stop().await;
    }
}

#[dtq::task(queue = "grouped-batches", group = "{tenant}", batch(size = 10, wait = "1h"))]
async fn batch_of_group(tenant: u64, #[each] documents: Vec<u64>) -> (u64, usize) {
    (tenant, documents.len())
}

async fn the_batches_of_many_groups_are_full(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handles = batch_of_group::enqueue_many((0..200).map(|n| (n % 20, n))).on(&fixture.client).await.unwrap();
    let config = WorkerFixture::config().queues([dtq_tests::queue("grouped-batches")]).concurrency(3);
    let worker = fixture.worker_with(config).await;
    for handle in &handles {
        assert_eq!(handle.result(TIMEOUT).await.unwrap().1, 10);
    }
    worker.stop().await;
}

on_all_stores!(
    the_batches_of_many_groups_are_full,
    a_concurrency_limit_counts_batches_across_workers,
    batches_that_wait_do_not_block_a_worker,
    a_cancelled_task_leaves_its_batch,
    a_stop_returns_them_while_all_slots_are_in_use,
    a_call_cannot_change_the_timeout_of_its_batch,
    a_full_batch_runs_once_whatever_the_number_of_slots,
    a_stop_returns_the_tasks_that_wait_for_their_batch,
    each_task_can_have_its_own_end,
    a_time_limit_applies_to_all,
);

on_simulated_time! {
    a_bad_task_soon_fails_alone,
    a_batch_keeps_growing_while_it_waits_for_the_only_slot,
}
