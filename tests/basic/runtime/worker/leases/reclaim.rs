//! Leases that are renewed while a handler runs, and leases that are lost.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::event::EventKind::{DuplicateAbsorbed, Queued, Reclaimed, Started, Succeeded};
use dtq::types::limits::LimitChanges;
use dtq::types::{ErrorKind, Status};
use dtq_tests::{
    CapturedLog, DEFAULT, Probe, SimulatedProcess, TIMEOUT, WorkerFixture, World, failures, lasting, on_simulated_time,
    queue,
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Runs until the gate opens or the attempt is cancelled, and returns its attempt.
#[dtq::task]
async fn owns_a_lease(ctx: &Context, #[state] probe: &Probe, fails_if_cancelled: bool) -> Result<u32, TaskError> {
    probe.note(format!("started {}", ctx.attempt()));
    tokio::select! {
        biased;
        () = probe.gate() => {}
        () = ctx.cancelled() => probe.note(format!("cancelled {}", ctx.attempt())),
    }
    probe.note(format!("ended {}", ctx.attempt()));
    if fails_if_cancelled && ctx.is_cancelled() { Err("cancelled".into()) } else { Ok(ctx.attempt()) }
}

/// Returns a worker and the task that it runs.
async fn running(fixture: &WorkerFixture<'_>, fails_if_cancelled: bool) -> (SimulatedProcess, Handle<u32>) {
    let task = owns_a_lease::enqueue(fails_if_cancelled).on(&fixture.client).await.unwrap();
    let worker = fixture.process().await;
    fixture.probe.wait_for("started 1", 1).await;
    (worker, task)
}

/// Returns the numbers of the failed attempts, which were all lost with their workers.
async fn lost_attempts(w: &World, task: &Handle<u32>) -> Vec<u32> {
    let attempts = w.record(task.id()).await.attempts;
    assert!(attempts.iter().all(|attempt| attempt.failure.kind == ErrorKind::WorkerLost), "{attempts:?}");
    attempts.into_iter().map(|attempt| attempt.number).collect()
}

async fn an_async_handler_keeps_its_lease(w: &World) {
    let fixture = WorkerFixture::new(w);
    let (_, task) = running(&fixture, false).await;
    fixture.process().await;
    lasting(2 * MINUTE).await;

    fixture.probe.open(1);
    assert_eq!(task.result(SECOND).await.unwrap(), 1);
    assert_eq!(w.events_of(task.id()).await, [Queued, Started, Succeeded]);
}

async fn a_task_is_reclaimed_when_its_lease_ends(w: &World) {
    let fixture = WorkerFixture::new(w);
    let task = owns_a_lease::enqueue(false).on(&fixture.client).await.unwrap();
    w.claim_with(dtq_tests::with!(dtq_tests::claim_request(1), lease = MINUTE)).await;
    fixture.process().await;
    lasting(MINUTE - SECOND).await;
    assert_eq!(fixture.probe.notes().len(), 0);

    fixture.probe.open(1);
    assert_eq!(task.result(5 * SECOND).await.unwrap(), 2);
}

async fn a_worker_keeps_its_tasks_through_a_pause_of_two_thirds_of_its_lease(w: &World) {
    let fixture = WorkerFixture::new(w);
    let task = owns_a_lease::enqueue(false).on(&fixture.client).await.unwrap();
    let worker = fixture.process_with(WorkerFixture::defaults().lease(5 * MINUTE)).await;
    fixture.probe.wait_for("started 1", 1).await;
    fixture.process().await;
    lasting(Duration::from_secs(fastrand::u64(..120))).await;

    worker.freeze();
    lasting(199 * SECOND).await;
    assert_eq!(fixture.client.workers().await.unwrap().len(), 1);
    worker.resume();
    lasting(2 * MINUTE).await;
    fixture.probe.open(1);
    assert_eq!(task.result(SECOND).await.unwrap(), 1);
}

async fn the_tasks_of_a_killed_worker_run_elsewhere_within_twelve_seconds(w: &World) {
    let fixture = WorkerFixture::new(w);
    let (doomed, task) = running(&fixture, false).await;
    fixture.process().await;
    // The seed decides when the worker dies, relative to its renewals and to the start of the other one.
    lasting(Duration::from_millis(fastrand::u64(..20_000))).await;
    doomed.kill();

    lasting(5 * SECOND).await;
    assert_eq!(fixture.probe.notes(), ["started 1"], "the lease has not expired");
    lasting(7 * SECOND).await;
    assert_eq!(fixture.probe.notes(), ["started 1", "started 2"]);

    fixture.probe.open(1);
    assert_eq!(task.result(SECOND).await.unwrap(), 2);
    let record = w.record(task.id()).await;
    let [(1, ErrorKind::WorkerLost, message)] = failures(&record)[..] else { panic!("{record:?}") };
    assert!(message.ends_with("died or was paused longer than its lease"), "{message}");
}

async fn a_worker_that_starts_after_the_last_one_died_reclaims_its_tasks_within_twelve_seconds(w: &World) {
    let fixture = WorkerFixture::new(w);
    running(&fixture, false).await.0.kill();
    lasting(Duration::from_millis(fastrand::u64(..60_000))).await;
    fixture.process().await;

    lasting(7 * SECOND).await;
    assert_eq!(fixture.probe.notes(), ["started 1"], "the worker needs a heartbeat timeout of contact");
    lasting(5 * SECOND).await;
    assert_eq!(fixture.probe.notes(), ["started 1", "started 2"]);
}

async fn a_killed_workers_task_keeps_its_place_under_a_limit_and_its_end_frees_it(w: &World) {
    let fixture = WorkerFixture::new(w);
    let queue = fixture.client.queue(DEFAULT);
    queue.set_limits(LimitChanges::new().task_concurrency("owns_a_lease", 1), "to test it").await.unwrap();
    let (doomed, first) = running(&fixture, false).await;
    let second = owns_a_lease::enqueue(false).on(&fixture.client).await.unwrap();
    fixture.process().await;
    doomed.kill();

    lasting(MINUTE).await;
    let limits = queue.limits().await.unwrap().tasks;
    assert_eq!(limits.iter().map(|limit| limit.running).sum::<u64>(), 1, "{limits:?}");
    assert_eq!(fixture.probe.notes(), ["started 1", "started 2"]);

    fixture.probe.open(2);
    assert_eq!(first.result(SECOND).await.unwrap(), 2);
    assert_eq!(second.result(SECOND).await.unwrap(), 1);
}

/// Waits at the gate during its work, and again after it.
#[dtq::task]
async fn works_once(ctx: &Context, #[state] probe: &Probe) -> Result<u32, TaskError> {
    let work = || async {
        probe.note(format!("inside {}", ctx.attempt()));
        probe.gate().await;
        Ok::<_, TaskError>(ctx.attempt())
    };
    let done = ctx.once("work", 60 * MINUTE, work).await?;
    probe.note(format!("after {}", ctx.attempt()));
    probe.gate().await;
    Ok(done)
}

async fn once_repeats_its_work_after_the_death_of_its_worker_but_never_after_it_completed(w: &World) {
    let fixture = WorkerFixture::new(w);
    let task = works_once::enqueue().on(&fixture.client).await.unwrap();
    let inside = fixture.process().await;
    fixture.probe.wait_for("inside 1", 1).await;
    inside.kill();

    let after = fixture.process().await;
    lasting(MINUTE).await;
    fixture.probe.open(1);
    fixture.probe.wait_for("after 2", 1).await;
    after.kill();

    fixture.process().await;
    fixture.probe.wait_for("after 3", 1).await;
    fixture.probe.open(1);
    assert_eq!(task.result(SECOND).await.unwrap(), 2, "the result of the run that was completed");
    assert_eq!(fixture.probe.notes(), ["inside 1", "inside 2", "after 2", "after 3"]);
}

async fn a_worker_whose_only_slot_waits_for_the_key_of_a_killed_worker_reclaims_it(w: &World) {
    let fixture = WorkerFixture::new(w);
    works_once::enqueue().on(&fixture.client).await.unwrap();
    let owner = fixture.process().await;
    fixture.probe.wait_for("inside 1", 1).await;
    owner.kill();

    let waiter = works_once::enqueue().on(&fixture.client).await.unwrap();
    fixture.process_with(WorkerFixture::defaults().concurrency(1)).await;
    lasting(MINUTE).await;
    assert_eq!(w.events_of(waiter.id()).await, [Queued, Started]);
    assert_eq!(fixture.probe.notes(), ["inside 1", "inside 1"]);
}

#[dtq::task(batch(size = 2, wait = "1ms", concurrency = 1), max_attempts = 2, queue = "batches")]
async fn single_batch(#[state] probe: &Probe, #[each] names: Vec<String>) {
    probe.note(names.concat());
    probe.gate().await;
}

async fn a_suspect_gets_the_batch_permit_of_a_killed_worker(w: &World) {
    let fixture = WorkerFixture::new(w);
    let enqueue = |name: &str| single_batch::enqueue(name.into()).on(&fixture.client);
    let config = || WorkerFixture::defaults().queues([queue("batches")]);
    enqueue("suspect").await.unwrap();
    w.claim_with(dtq_tests::with!(dtq_tests::claim_request(1), lease = 10 * SECOND, queue = queue("batches"))).await;
    enqueue("owner").await.unwrap();
    let owner = fixture.process_with(config().lease(2 * MINUTE)).await;
    fixture.probe.wait_for("owner", 1).await;
    owner.kill();

    fixture.process_with(config()).await;
    lasting(MINUTE).await;
    assert_eq!((w.stats_of("batches").await.running, fixture.probe.count("suspect")), (2, 0));
    lasting(2 * MINUTE).await;
    assert_eq!(fixture.probe.notes(), ["owner", "suspect"]);
}

/// Freezes a worker past its lease, and resumes it while a second one runs its task. Returns the second worker and the
/// task.
async fn fenced_off(fixture: &WorkerFixture<'_>, fails_if_cancelled: bool) -> (SimulatedProcess, Handle<u32>) {
    let (old, task) = running(fixture, fails_if_cancelled).await;
    old.freeze();
    let new = fixture.process().await;
    lasting(MINUTE).await;
    assert_eq!(fixture.probe.notes(), ["started 1", "started 2"]);

    let log = CapturedLog::start();
    old.resume();
    lasting(SECOND).await;
    assert_eq!(fixture.probe.notes(), ["started 1", "started 2", "cancelled 1", "ended 1"]);
    assert_eq!(
        log.lines(&format!("rejected (was the worker paused longer than its lease?) id={}", task.id())).len(),
        1
    );
    assert_eq!(fixture.w.events_of(task.id()).await, [Queued, Started, Reclaimed, Started, DuplicateAbsorbed]);
    let record = fixture.w.record(task.id()).await;
    assert_eq!((record.status, record.attempt, record.result), (Status::Running, 2, None), "nothing was changed");
    (new, task)
}

async fn assert_second_result_stands(w: &World, fails_if_cancelled: bool) {
    let fixture = WorkerFixture::new(w);
    let (_, task) = fenced_off(&fixture, fails_if_cancelled).await;
    fixture.probe.open(1);
    assert_eq!(task.result(SECOND).await.unwrap(), 2);

    lasting(MINUTE).await;
    assert_eq!(task.result(SECOND).await.unwrap(), 2);
    assert_eq!(lost_attempts(w, &task).await, [1]);
    assert_eq!(fixture.probe.notes(), ["started 1", "started 2", "cancelled 1", "ended 1", "ended 2"]);
    assert_eq!(w.events_of(task.id()).await, [Queued, Started, Reclaimed, Started, DuplicateAbsorbed, Succeeded]);
}

async fn a_paused_worker_is_cancelled_and_its_success_rejected(w: &World) {
    assert_second_result_stands(w, false).await;
}

async fn a_paused_worker_is_cancelled_and_its_failure_rejected(w: &World) {
    assert_second_result_stands(w, true).await;
}

async fn when_the_second_worker_dies_too_there_is_a_third_delivery(w: &World) {
    let fixture = WorkerFixture::new(w);
    let (new, task) = fenced_off(&fixture, false).await;
    new.kill();
    // By the first worker, which was only slow.
    fixture.probe.wait_for("started 3", 1).await;

    fixture.probe.open(1);
    assert_eq!(task.result(TIMEOUT).await.unwrap(), 3);
    assert_eq!(lost_attempts(w, &task).await, [1, 2]);
    let expected = [Queued, Started, Reclaimed, Started, DuplicateAbsorbed, Reclaimed, Started, Succeeded];
    assert_eq!(w.events_of(task.id()).await, expected);
}

#[dtq::task]
async fn runs_after_a_delay(#[state] probe: &Probe, n: u32) {
    probe.note(format!("ran {n}"));
}

#[dtq::task(backoff = fixed("45s"), max_attempts = 2)]
async fn retries_after_a_lease(ctx: &Context, #[state] probe: &Probe) -> Result<(), TaskError> {
    probe.note(format!("attempt {}", ctx.attempt()));
    Err("it fails".into())
}

/// A waiting task has no lease, so it cannot be lost or run twice.
async fn waits_longer_than_a_lease_end_once_though_a_worker_is_killed(w: &World) {
    let fixture = WorkerFixture::new(w);
    let workers = [fixture.process().await, fixture.process().await, fixture.process().await];
    let delayed = runs_after_a_delay::enqueue_many(0..50).delay(MINUTE).on(&fixture.client).await.unwrap();
    let failing = retries_after_a_lease::enqueue_many([(); 50]).on(&fixture.client).await.unwrap();
    lasting(SECOND).await;
    let stats = w.stats().await;
    assert_eq!((stats.retrying, stats.running), (50, 0));

    workers[fastrand::usize(..3)].kill();
    fixture.process().await;
    lasting(MINUTE).await;
    for (n, handle) in delayed.iter().enumerate() {
        let record = w.record(handle.id()).await;
        assert_eq!(
            (record.status, record.attempt, fixture.probe.count(&format!("ran {n}"))),
            (Status::Succeeded, 1, 1)
        );
        assert!(record.finished_at.unwrap().since(record.enqueued_at) >= MINUTE, "{record:?}");
    }
    for handle in &failing {
        let record = w.record(handle.id()).await;
        assert_eq!((record.status, record.attempts.len()), (Status::DeadLettered, 2), "{record:?}");
        assert!(record.attempts[1].started_at.since(record.attempts[0].ended_at) >= 45 * SECOND, "{record:?}");
    }
    assert_eq!((fixture.probe.count("attempt 1"), fixture.probe.count("attempt 2")), (50, 50));
}

#[dtq::task]
async fn ignores_a_lost_lease(ctx: &Context, #[state] probe: &Probe, name: String) {
    if ctx.attempt() == 1 {
        probe.note("started");
        ctx.cancelled().await;
        tokio::time::sleep(3 * SECOND).await;
        probe.note(name);
    }
}

async fn a_task_that_must_run_alone_gets_no_grace_period(w: &World) {
    let fixture = WorkerFixture::new(w);
    let call = |name: &str| ignores_a_lost_lease::enqueue(name.into()).on(&fixture.client);
    let tasks = [call("unique").unique("k").await.unwrap(), call("ordinary").await.unwrap()];
    let frozen = fixture.process().await;
    fixture.probe.wait_for("started", 2).await;
    frozen.freeze();
    fixture.process().await;
    for task in tasks {
        task.result(2 * MINUTE).await.unwrap();
    }
    frozen.resume();
    lasting(MINUTE).await;
    assert_eq!((fixture.probe.count("unique"), fixture.probe.count("ordinary")), (0, 1));
}

on_simulated_time! {
    a_task_that_must_run_alone_gets_no_grace_period,
    an_async_handler_keeps_its_lease,
    a_worker_keeps_its_tasks_through_a_pause_of_two_thirds_of_its_lease,
    a_task_is_reclaimed_when_its_lease_ends,
    the_tasks_of_a_killed_worker_run_elsewhere_within_twelve_seconds,
    a_worker_that_starts_after_the_last_one_died_reclaims_its_tasks_within_twelve_seconds,
    a_killed_workers_task_keeps_its_place_under_a_limit_and_its_end_frees_it,
    once_repeats_its_work_after_the_death_of_its_worker_but_never_after_it_completed,
    a_worker_whose_only_slot_waits_for_the_key_of_a_killed_worker_reclaims_it,
    a_suspect_gets_the_batch_permit_of_a_killed_worker,
    a_paused_worker_is_cancelled_and_its_success_rejected,
    a_paused_worker_is_cancelled_and_its_failure_rejected,
    when_the_second_worker_dies_too_there_is_a_third_delivery,
    waits_longer_than_a_lease_end_once_though_a_worker_is_killed,
}
