//! Tasks that kill their worker, and other tasks that were running in it.

use std::time::Duration;

use dtq::Handle;
use dtq::store::ActionOutcome;
use dtq::types::event::EventKind::{DeadLettered, Queued, Started};
use dtq::types::{ErrorKind, Status, TaskSummary};
use dtq_tests::{ProgramFixture, TIMEOUT, World, eventually, on_both_stores, task};

use super::SHORT;

/// Restarts a worker whenever it exits, as a supervisor does, until the task is a dead letter. The last worker stays
/// alive.
async fn supervised_until_dead<T>(fixture: &ProgramFixture, poison: &Handle<T>) {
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
    supervised_until_dead(&fixture, &poison).await;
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

/// The neighbours are claimed together with the poison task, and are still running when it aborts the process.
async fn only_the_poison_task_becomes_a_dead_letter(w: &World) {
    let fixture = ProgramFixture::new(w);
    let poison = fixture.enqueue_with::<()>("abort", 3).await;
    let mut neighbours = Vec::new();
    for max_attempts in [2, 3, 3, 3, 3, 3] {
        let payload = serde_json::json!({ "folder": fixture.folder.path(), "n": 0, "millis": 200 }).to_string();
        neighbours.push(fixture.send::<u64>(task("nap").payload(payload).max_attempts(max_attempts).build()).await);
    }
    supervised_until_dead(&fixture, &poison).await;

    let _last = fixture.worker(&SHORT).await;
    for neighbour in &neighbours {
        neighbour.result(TIMEOUT).await.unwrap();
    }
    assert_eq!(&the_letter_says_that_its_worker_was_lost(&fixture).await.id, poison.id());
}

async fn innocent_tasks_of_a_worker_that_was_killed_finish(w: &World) {
    let fixture = ProgramFixture::new(w);
    let mut innocent = Vec::new();
    for _ in 0..5 {
        innocent.push(fixture.acts("waits").await);
    }
    let program = fixture.worker(&SHORT).await;
    eventually("all run", || async { (fixture.reports().len() == 5).then_some(()) }).await;
    program.kill();
    fixture.release();
    let _other = fixture.worker(&SHORT).await;
    for handle in &innocent {
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), 2);
    }
    assert_eq!(fixture.reports().iter().filter(|line| *line == "started 2").count(), 5, "each ran once more");
}

/// With one attempt, a run that started counts, even if the task did not cause its end.
async fn the_only_attempt_of_a_killed_worker_is_dead_lettered_and_never_runs_again(w: &World) {
    let fixture = ProgramFixture::new(w);
    let once = fixture.enqueue_with::<u32>("slow", 1).await;
    let program = fixture.worker(&SHORT).await;
    fixture.reported("started 1").await;
    program.kill();
    fixture.release();
    let _other = fixture.worker(&SHORT).await;
    eventually("it is dead-lettered", || async {
        (once.status().await.unwrap() == Some(Status::DeadLettered)).then_some(())
    })
    .await;
    fixture.passes(Duration::from_secs(2)).await;
    let letter = the_letter_says_that_its_worker_was_lost(&fixture).await;
    assert_eq!((&letter.id, letter.attempt), (once.id(), 1));
    assert_eq!(fixture.reports(), ["started 1"]);
    assert_eq!(fixture.events(once.id()).await, [Queued, Started, DeadLettered]);
    // An operator requeues it.
    let outcome = fixture.client.requeue([once.id().clone()]).send("the machine was switched off").await.unwrap();
    assert_eq!(outcome, [ActionOutcome::Done]);
    assert_eq!(once.result(TIMEOUT).await.unwrap(), 1, "its attempts start from 1");
    assert_eq!(fixture.reports(), ["started 1", "started 1"]);
    let record = once.record().await.unwrap().unwrap();
    assert_eq!((record.attempts.len(), record.total_attempts()), (1, 2));
}

on_both_stores! {
    a_task_that_aborts_its_worker_each_time_ends_among_the_dead_letters,
    a_task_that_overflows_its_stack_each_time_ends_among_the_dead_letters,
    only_the_poison_task_becomes_a_dead_letter,
    innocent_tasks_of_a_worker_that_was_killed_finish,
    the_only_attempt_of_a_killed_worker_is_dead_lettered_and_never_runs_again,
}
