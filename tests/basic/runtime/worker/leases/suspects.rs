//! Tasks that kill their worker, and other tasks that were running in it.

use std::time::Duration;

use dtq::prelude::*;
use dtq::simulation::Process;
use dtq::store::ActionOutcome;
use dtq::types::event::EventKind::{DeadLettered, Queued, Started};
use dtq::types::{ErrorKind, Status};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, lasting, on_simulated_time};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

#[dtq::task(max_attempts = 3)]
async fn kills_its_worker(ctx: &Context, #[state] probe: &Probe) {
    probe.note(format!("poison {}", ctx.attempt()));
    Process::current().unwrap().kill();
    std::future::pending::<()>().await;
}

/// Runs for a second, and returns its attempt.
#[dtq::task]
async fn bystander(ctx: &Context, #[state] probe: &Probe) -> u32 {
    probe.note(format!("started {}", ctx.attempt()));
    tokio::time::sleep(SECOND).await;
    ctx.attempt()
}

/// Asserts that this attempt of a task is the only dead letter. Its message must help a person on call.
async fn assert_only_dead_letter(w: &World, id: &TaskId, attempt: u32) {
    let letters = w.dead_letters().await;
    let [letter] = &letters[..] else { panic!("{letters:?}") };
    let failure = letter.last_failure.as_ref().unwrap();
    assert_eq!((&letter.id, letter.attempt, failure.kind), (id, attempt, ErrorKind::WorkerLost));
    let reason = failure.to_string();
    assert!(reason.contains("worker_lost: worker ") && reason.contains("died or was "), "{reason}");
}

/// The neighbours are claimed together with the poison task, and are still running when it kills the process.
async fn only_the_poison_task_becomes_a_dead_letter(w: &World) {
    let fixture = WorkerFixture::new(w);
    let poison = kills_its_worker::enqueue().on(&fixture.client).await.unwrap();
    let mut neighbours = Vec::new();
    for max_attempts in [2, 3, 3, 3, 3, 3] {
        neighbours.push(bystander::enqueue().max_attempts(max_attempts).on(&fixture.client).await.unwrap());
    }

    // A supervisor restarts the worker.
    let mut worker = fixture.process().await;
    for _ in 0..90 {
        lasting(SECOND).await;
        if worker.is_killed() {
            worker = fixture.process().await;
        }
    }

    for neighbour in &neighbours {
        assert!(neighbour.result(SECOND).await.unwrap() > 1, "it was lost with the poison task");
    }
    assert_eq!([1, 2, 3, 4].map(|attempt| fixture.probe.count(&format!("poison {attempt}"))), [1, 1, 1, 0]);
    assert_only_dead_letter(w, poison.id(), 3).await;
}

async fn innocent_tasks_of_a_worker_that_was_killed_finish(w: &World) {
    let fixture = WorkerFixture::new(w);
    let innocent = bystander::enqueue_many([(); 5]).on(&fixture.client).await.unwrap();
    let doomed = fixture.process().await;
    fixture.probe.wait_for("started 1", 5).await;
    doomed.kill();

    fixture.process().await;
    for handle in &innocent {
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), 2);
    }
    assert_eq!(fixture.probe.count("started 2"), 5, "each ran once more");
}

/// With one attempt, a run that started counts, even if the task did not cause its end.
async fn the_only_attempt_of_a_killed_worker_is_dead_lettered_and_never_runs_again(w: &World) {
    let fixture = WorkerFixture::new(w);
    let once = bystander::enqueue().max_attempts(1).on(&fixture.client).await.unwrap();
    let doomed = fixture.process().await;
    fixture.probe.wait_for("started 1", 1).await;
    doomed.kill();

    fixture.process().await;
    fixture.reaches(&once, Status::DeadLettered).await;
    lasting(MINUTE).await;
    assert_only_dead_letter(w, once.id(), 1).await;
    assert_eq!(fixture.probe.notes(), ["started 1"]);
    assert_eq!(w.events_of(once.id()).await, [Queued, Started, DeadLettered]);

    let outcome = fixture.client.requeue([once.id().clone()]).send("the machine was switched off").await.unwrap();
    assert_eq!(outcome, [ActionOutcome::Done]);
    assert_eq!(once.result(TIMEOUT).await.unwrap(), 1, "its attempts start from 1");
    assert_eq!(fixture.probe.notes(), ["started 1", "started 1"]);
    let record = w.record(once.id()).await;
    assert_eq!((record.attempts.len(), record.total_attempts()), (1, 2));
}

on_simulated_time! {
    only_the_poison_task_becomes_a_dead_letter,
    innocent_tasks_of_a_worker_that_was_killed_finish,
    the_only_attempt_of_a_killed_worker_is_dead_lettered_and_never_runs_again,
}
