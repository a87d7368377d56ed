//! Tasks that really kill their process. `tests/basic/runtime/worker/leases/suspects.rs` tests what happens to their
//! neighbours.

use std::time::Duration;

use dtq::Handle;
use dtq::types::{ErrorKind, Status, TaskSummary};
use dtq_tests::{ProgramFixture, TIMEOUT, World, eventually, on_all_stores};

use super::SHORT;

/// Restarts a worker whenever it exits, as a supervisor does, until the task is a dead letter. The last worker stays
/// alive.
async fn supervised_until_dead<T>(fixture: &ProgramFixture, poison: &Handle<T>) -> dtq_tests::Program {
    let dead = || async { poison.status().await.unwrap() == Some(Status::DeadLettered) };
    let mut program = fixture.worker(&SHORT).await;
    while !dead().await {
        let ended = || async { (program.ended() || dead().await).then_some(()) };
        eventually("it ends, or the task does", ended).await;
        if program.ended() {
            program = fixture.worker(&SHORT).await;
        }
    }
    fixture.passes(Duration::from_millis(100)).await;
    assert!(!program.ended());
    program
}

/// The dead letter. Its message must help a person on call: the kind, and what it means.
async fn the_letter_says_that_its_worker_was_lost(fixture: &ProgramFixture) -> TaskSummary {
    let letters = fixture.client.queue("default").dead_letters().list(10).await.unwrap();
    assert_eq!(letters.len(), 1, "{letters:?}");
    let reason = letters[0].last_failure.as_ref().unwrap().to_string();
    assert_eq!(letters[0].last_failure.as_ref().unwrap().kind, ErrorKind::WorkerLost);
    let says = |words| reason.contains(words);
    assert!(says("worker_lost: ") && says("worker") && says("died or was "), "{reason}");
    letters[0].clone()
}

async fn poison_ends_among_the_dead_letters(w: &World, name: &str) {
    let fixture = ProgramFixture::new(w);
    let poison = fixture.enqueue_with::<()>(name, 3).await;
    let mut innocent = Vec::new();
    for n in 0..5 {
        innocent.push(fixture.quick(n).await);
    }
    let _worker = supervised_until_dead(&fixture, &poison).await;
    assert_eq!(fixture.reports(), ["started 1", "started 2", "started 3"]);
    let record = poison.record().await.unwrap().unwrap();
    let lost: Vec<_> = record.attempts.iter().map(|attempt| (attempt.number, attempt.failure.kind)).collect();
    assert_eq!(lost, [1, 2, 3].map(|number| (number, ErrorKind::WorkerLost)));
    let letter = the_letter_says_that_its_worker_was_lost(&fixture).await;
    assert_eq!((&letter.id, letter.attempt), (poison.id(), 3));
    for (n, handle) in innocent.iter().enumerate() {
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), n as u64);
    }
}

async fn a_task_that_aborts_its_worker_each_time_ends_among_the_dead_letters(w: &World) {
    poison_ends_among_the_dead_letters(w, "abort").await;
}

async fn a_task_that_overflows_its_stack_each_time_ends_among_the_dead_letters(w: &World) {
    poison_ends_among_the_dead_letters(w, "overflow").await;
}

on_all_stores! {
    a_task_that_aborts_its_worker_each_time_ends_among_the_dead_letters,
    a_task_that_overflows_its_stack_each_time_ends_among_the_dead_letters,
}
