//! A process that is paused past its lease and continues: its handler is cancelled, and its result is rejected.

use std::time::Duration;

use dtq::Handle;
use dtq::types::event::EventKind::{DuplicateAbsorbed, Queued, Reclaimed, Started, Succeeded};
use dtq::types::{ErrorKind, Status};
use dtq_tests::{Program, ProgramFixture, TIMEOUT, World, eventually, on_both_stores};

use super::SHORT;

/// Pauses a process while it does not have SQLite's write lock. Otherwise it would block all other processes.
pub(super) async fn stop_outside_of_a_write(fixture: &ProgramFixture, program: &Program) {
    loop {
        program.signal("STOP");
        if tokio::time::timeout(Duration::from_secs(1), fixture.quick(0)).await.is_ok() {
            return;
        }
        program.signal("CONT");
    }
}

/// A task whose first worker was paused past its lease, and continues while the second one runs the task. Returns the
/// old worker, the new one, and the task.
async fn fenced_off(fixture: &ProgramFixture, how: &str) -> (Program, Program, Handle<u32>) {
    let task = fixture.acts(how).await;
    let old = fixture.worker(&SHORT).await;
    fixture.reported("started 1").await;
    stop_outside_of_a_write(fixture, &old).await;
    let new = fixture.worker(&SHORT).await;
    fixture.reported("started 2").await;
    old.signal("CONT");
    // The handler's token fires. Then its result is rejected.
    fixture.reported("cancelled 1").await;
    fixture.reported("ended 1").await;
    old.logs(&format!("rejected (was the worker paused longer than its lease?) id={}", task.id()), 1).await;
    let events = fixture.events(task.id()).await;
    assert_eq!(events, [Queued, Started, Reclaimed, Started, DuplicateAbsorbed]);
    let record = task.record().await.unwrap().unwrap();
    assert_eq!((record.status, record.attempt, &record.result), (Status::Running, 2, &None), "nothing was changed");
    (old, new, task)
}

/// The numbers of the failed attempts, which were all lost with their workers.
async fn lost_attempts(task: &Handle<u32>) -> Vec<u32> {
    let attempts = task.record().await.unwrap().unwrap().attempts;
    assert!(attempts.iter().all(|attempt| attempt.failure.kind == ErrorKind::WorkerLost), "{attempts:?}");
    attempts.into_iter().map(|attempt| attempt.number).collect()
}

async fn the_second_workers_result_stands(fixture: &ProgramFixture, task: &Handle<u32>) {
    fixture.release();
    assert_eq!(task.result(TIMEOUT).await.unwrap(), 2);
    fixture.passes(Duration::from_secs(2)).await;
    assert_eq!(task.result(TIMEOUT).await.unwrap(), 2);
    assert_eq!(lost_attempts(task).await, [1]);
    assert_eq!(fixture.reports(), ["started 1", "started 2", "cancelled 1", "ended 1", "ended 2"]);
    let events = fixture.events(task.id()).await;
    assert_eq!(events, [Queued, Started, Reclaimed, Started, DuplicateAbsorbed, Succeeded]);
}

async fn a_paused_worker_is_cancelled_and_its_success_rejected(w: &World) {
    let fixture = ProgramFixture::new(w);
    let (_old, _new, task) = fenced_off(&fixture, "waits").await;
    the_second_workers_result_stands(&fixture, &task).await;
}

async fn a_paused_worker_is_cancelled_and_its_failure_rejected(w: &World) {
    let fixture = ProgramFixture::new(w);
    let (_old, _new, task) = fenced_off(&fixture, "waits and fails when cancelled").await;
    the_second_workers_result_stands(&fixture, &task).await;
}

async fn when_the_second_worker_dies_too_there_is_a_third_delivery(w: &World) {
    let fixture = ProgramFixture::new(w);
    let (_old, new, task) = fenced_off(&fixture, "waits").await;
    new.kill();
    // By the first process, which was only slow.
    fixture.reported("started 3").await;
    fixture.release();
    assert_eq!(task.result(TIMEOUT).await.unwrap(), 3);
    assert_eq!(lost_attempts(&task).await, [1, 2]);
    let events = fixture.events(task.id()).await;
    let expected = [Queued, Started, Reclaimed, Started, DuplicateAbsorbed, Reclaimed, Started, Succeeded];
    assert_eq!(events, expected);
}

async fn as_many_blocking_handlers_as_threads_keep_their_leases(w: &World) {
    let fixture = ProgramFixture::new(w);
    let threads = std::thread::available_parallelism().unwrap().get();
    let mut tasks = Vec::new();
    for _ in 0..threads {
        tasks.push(fixture.enqueue::<()>("block").await);
    }
    let _blocked = fixture.worker(&SHORT).await;
    let all = || async { (fixture.reports().len() == threads).then_some(()) };
    eventually("every thread of the worker's runtime is blocked", all).await;
    let _other = fixture.worker(&SHORT).await;
    // More than three leases.
    fixture.passes(Duration::from_secs(5)).await;
    assert_eq!(fixture.reports(), vec!["started 1"; threads]);
    for task in tasks {
        assert_eq!(fixture.events(task.id()).await, [Queued, Started]);
    }
}

async fn two_processes_started_alike_have_two_identities(w: &World) {
    let fixture = ProgramFixture::new(w);
    let _programs = [fixture.worker(&[]).await, fixture.worker(&[]).await];
    let workers = eventually("both are listed", || async {
        Some(fixture.client.workers().await.unwrap()).filter(|workers| workers.len() == 2)
    })
    .await;
    assert_ne!(workers[0].id, workers[1].id);
}

on_both_stores! {
    a_paused_worker_is_cancelled_and_its_success_rejected,
    a_paused_worker_is_cancelled_and_its_failure_rejected,
    when_the_second_worker_dies_too_there_is_a_third_delivery,
    as_many_blocking_handlers_as_threads_keep_their_leases,
    two_processes_started_alike_have_two_identities,
}
