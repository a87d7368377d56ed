//! A process that is paused past its lease and continues: its handler is cancelled, and its result is rejected.

use std::time::Duration;

use dtq::types::event::EventKind::{DuplicateAbsorbed, Queued, Reclaimed, Started, Succeeded};
use dtq::types::{ErrorKind, Status};
use dtq_tests::{Program, ProgramFixture, TIMEOUT, World, eventually, on_all_stores};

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

async fn a_paused_worker_is_cancelled_and_its_success_rejected(w: &World) {
    let fixture = ProgramFixture::new(w);
    let task = fixture.acts("waits").await;
    let old = fixture.worker(&SHORT).await;
    fixture.reported("started 1").await;
    stop_outside_of_a_write(&fixture, &old).await;
    let _new = fixture.worker(&SHORT).await;
    fixture.reported("started 2").await;

    old.signal("CONT");
    old.logs(&format!("rejected (was the worker paused longer than its lease?) id={}", task.id()), 1).await;
    let record = task.record().await.unwrap().unwrap();
    assert_eq!((record.status, record.attempt, &record.result), (Status::Running, 2, &None), "nothing was changed");

    fixture.release();
    assert_eq!(task.result(TIMEOUT).await.unwrap(), 2);
    let attempts = task.record().await.unwrap().unwrap().attempts;
    assert!(attempts.iter().map(|one| (one.number, one.failure.kind)).eq([(1, ErrorKind::WorkerLost)]), "{attempts:?}");
    assert_eq!(fixture.reports(), ["started 1", "started 2", "cancelled 1", "ended 1", "ended 2"]);
    assert_eq!(fixture.events(task.id()).await, [Queued, Started, Reclaimed, Started, DuplicateAbsorbed, Succeeded]);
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

on_all_stores! {
    a_paused_worker_is_cancelled_and_its_success_rejected,
    as_many_blocking_handlers_as_threads_keep_their_leases,
    two_processes_started_alike_have_two_identities,
}
