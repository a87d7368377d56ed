//! Duplicate entries while workers are running: no handler sees them, and each writes one event.

use std::time::Duration;

use dtq::Handle;
use dtq::store::{SettleOutcome, Transition};
use dtq::types::Status;
use dtq::types::event::EventKind;
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually, failure, task};

use super::key_lifetimes::{copy_entry, entries};

const STREAM: &str = "dtq:{default}:p5";
const DUE: &str = "dtq:{default}:due:retrying";
const HOUR: Duration = Duration::from_secs(3600);

/// Counts its runs, and waits for the test.
#[dtq::task]
async fn seen_once(#[state] probe: &Probe) {
    probe.note("runs");
    probe.gate().await;
}

/// A task that becomes ready after a delay. Its entry names the task, so a copy of it is recognised.
async fn delayed(fixture: &WorkerFixture<'_>) -> Handle<()> {
    let handle = seen_once::enqueue().delay(HOUR).on(&fixture.client).await.unwrap();
    fixture.w.advance(HOUR);
    fixture.w.claim(0).await;
    assert_eq!(fixture.w.status(handle.id()).await, Status::Queued);
    handle
}

/// Makes the earlier workers claim again, by enqueuing another task.
async fn stir(fixture: &WorkerFixture<'_>) {
    #[dtq::task]
    async fn stirs() {}
    stirs::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
}

/// Ends the task, and asserts that it ran once, that one duplicate was absorbed, and that no entry is left.
async fn assert_ran_once(fixture: &WorkerFixture<'_>, handle: &Handle<()>) {
    fixture.probe.open(2);
    handle.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.w.record(handle.id()).await.attempt, 1);
    eventually("the duplicate is gone", || async { (entries(fixture.w.server(), STREAM) == (0, 0)).then_some(()) })
        .await;
    assert_eq!(fixture.probe.count("runs"), 1);
    let kinds = fixture.w.events_of(handle.id()).await;
    let count = |kind| kinds.iter().filter(|&&it| it == kind).count();
    assert_eq!(
        (count(EventKind::DuplicateAbsorbed), count(EventKind::Started), count(EventKind::Succeeded)),
        (1, 1, 1),
        "{kinds:?}"
    );
}

#[tokio::test]
async fn raw_keys_a_copy_in_the_same_batch_never_reaches_the_handler() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let handle = delayed(&fixture).await;
    copy_entry(w.server());
    let worker = fixture.worker().await;
    assert_ran_once(&fixture, &handle).await;
    worker.stop().await;
}

#[tokio::test]
async fn raw_keys_a_copy_in_another_workers_batch_never_reaches_the_handler() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let handle = delayed(&fixture).await;
    // The first worker has no free slot.
    let first = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    fixture.probe.wait_for("runs", 1).await;
    copy_entry(w.server());
    let second = fixture.worker().await;
    stir(&fixture).await;
    assert_ran_once(&fixture, &handle).await;
    first.stop().await;
    second.stop().await;
}

/// Puts a task (back) on the schedule as due, as after a mover that died before it removed the task.
fn left_on_the_schedule(w: &World, handle: &Handle<()>) {
    let place = handle.id().to_string().replace("default:", "");
    let _: i64 = w.server().command(&["ZADD", DUE, "1", &place]);
    let _: () = w.server().command(&["SET", "dtq:{default}:next", "1"]);
}

#[tokio::test]
async fn raw_keys_a_mover_died_between_append_and_removal_of_a_queued_task() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let handle = seen_once::enqueue().on(&fixture.client).await.unwrap();
    left_on_the_schedule(&w, &handle);
    let worker = fixture.worker().await;
    assert_ran_once(&fixture, &handle).await;
    worker.stop().await;
}

#[tokio::test]
async fn raw_keys_a_mover_died_between_append_and_removal_of_a_task_that_runs_by_now() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let handle = seen_once::enqueue().on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    fixture.probe.wait_for("runs", 1).await;
    left_on_the_schedule(&w, &handle);
    stir(&fixture).await;
    assert_ran_once(&fixture, &handle).await;
    worker.stop().await;
}

#[tokio::test]
async fn raw_keys_a_mover_died_between_append_and_removal_of_a_task_that_is_done_by_now() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let handle = seen_once::enqueue().on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    fixture.probe.open(1);
    handle.result(TIMEOUT).await.unwrap();
    left_on_the_schedule(&w, &handle);
    stir(&fixture).await;
    assert_ran_once(&fixture, &handle).await;
    worker.stop().await;
}

/// If an operator sets a group back, running tasks are delivered again. The test limits the damage.
#[tokio::test]
async fn raw_keys_of_two_deliveries_of_one_entry_one_end_counts() {
    let w = World::redis().await;
    let first = w.running(task("a")).await;
    let _: () = w.server().command(&["XGROUP", "SETID", STREAM, "workers", "0"]);
    let second = w.sweep(1).await.remove(0);
    assert_eq!(second.lease.task_id, first.lease.task_id);
    w.succeed(&second).await;
    assert_eq!(w.settle(&first, Transition::Failed { failure: failure("late") }).await, SettleOutcome::Stale);
    let expected = [EventKind::Queued, EventKind::Started, EventKind::Started, EventKind::Succeeded];
    assert_eq!(w.events_of(&first.lease.task_id).await, [&expected[..], &[EventKind::DuplicateAbsorbed]].concat());
    assert_eq!((w.status(&first.lease.task_id).await, entries(w.server(), STREAM)), (Status::Succeeded, (0, 0)));
}
