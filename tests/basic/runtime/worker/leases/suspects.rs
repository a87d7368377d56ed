//! Tasks that kill their worker, and other tasks that were running in it.

use std::time::Duration;

use dtq::prelude::*;
use dtq::simulation::Process;
use dtq::store::ActionOutcome;
use dtq::types::event::EventKind::{DeadLettered, Queued, Started};
use dtq::types::{ErrorKind, Status};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, lasting, on_simulated_time, queue};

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
    for _ in 0..6 {
        neighbours.push(bystander::enqueue().max_attempts(3).on(&fixture.client).await.unwrap());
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

#[dtq::task]
async fn kills_its_worker_soon() {
    tokio::time::sleep(SECOND / 2).await;
    Process::current().unwrap().kill();
    std::future::pending::<()>().await;
}

#[dtq::task]
async fn long_bystander(ctx: &Context, #[state] probe: &Probe, minutes: u32) {
    probe.note(format!("long {}", ctx.attempt()));
    tokio::time::sleep(minutes * MINUTE).await;
}

/// Restarts a worker of two queues until all of these tasks have finished. Returns their statuses.
async fn supervise(w: &World, fixture: &WorkerFixture<'_>, tasks: &[Handle<()>]) -> Vec<Status> {
    let start = || fixture.process_with(WorkerFixture::defaults().queues([queue("default"), queue("other")]));
    let mut worker = start().await;
    let mut statuses = Vec::new();
    for _ in 0..2000 {
        lasting(5 * SECOND).await;
        if worker.is_killed() {
            worker = start().await;
        }
        let Some(next) = tasks.get(statuses.len()) else { break };
        statuses.extend(Some(w.status(next.id()).await).filter(|status| status.is_terminal()));
    }
    worker.kill();
    statuses
}

async fn a_last_attempt_is_safe_from_a_poison_task_in_another_queue(w: &World) {
    let fixture = WorkerFixture::new(w);
    for (own, other) in [("default", "other"), ("other", "default")] {
        let neighbour = long_bystander::enqueue(1).max_attempts(3).queue(own).on(&fixture.client).await.unwrap();
        let poison = kills_its_worker_soon::enqueue().queue(other).on(&fixture.client).await.unwrap();
        assert_eq!(supervise(w, &fixture, &[neighbour, poison]).await, [Status::Succeeded, Status::DeadLettered]);
    }
}

/// The task outlasts its probation.
async fn a_long_task_survives_five_poison_tasks(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut tasks = vec![long_bystander::enqueue(12).on(&fixture.client).await.unwrap()];
    tasks.extend(kills_its_worker_soon::enqueue_many([(); 5]).queue("other").on(&fixture.client).await.unwrap());
    let statuses = supervise(w, &fixture, &tasks).await;
    assert_eq!((statuses[0], &statuses[1..]), (Status::Succeeded, &[Status::DeadLettered; 5][..]));
}

async fn a_long_suspect_delays_the_next_one_for_ten_minutes(w: &World) {
    let fixture = WorkerFixture::new(w);
    long_bystander::enqueue_many([60; 2]).on(&fixture.client).await.unwrap();
    for note in ["long 1", "long 2"] {
        let doomed = fixture.process().await;
        fixture.probe.wait_for(note, 2).await;
        doomed.kill();
    }

    fixture.process().await;
    lasting(9 * MINUTE).await;
    assert_eq!(fixture.probe.count("long 3"), 1);
    lasting(2 * MINUTE).await;
    assert_eq!(fixture.probe.count("long 3"), 2);
}

on_simulated_time! {
    a_last_attempt_is_safe_from_a_poison_task_in_another_queue,
    a_long_task_survives_five_poison_tasks,
    a_long_suspect_delays_the_next_one_for_ten_minutes,
    only_the_poison_task_becomes_a_dead_letter,
    innocent_tasks_of_a_worker_that_was_killed_finish,
    the_only_attempt_of_a_killed_worker_is_dead_lettered_and_never_runs_again,
}
