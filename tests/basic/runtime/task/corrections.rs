//! An option that a deployment corrects reaches what was stored before it.

use std::time::Duration;

use dtq::__private::{Fields, Payload, current_flow};
use dtq::admin::{ActionOutcome, ChangeRefusal, TaskChanges};
use dtq::prelude::*;
use dtq::types::{ErrorKind, Status, TaskId};
use dtq::{AttemptOutcome, Call, Implementation, NewSchedule, Recurrence, RunningWorker, TaskDef, Worker};
use dtq_tests::{TIMEOUT, WorkerFixture, World, eventually, on_all_stores};

const HOUR: Duration = Duration::from_secs(3600);
const GO: Signal<()> = Signal::new("go");

/// Declares a version of a task. It is not registered at link time, because the versions share their name.
macro_rules! version {
    ($name:ident, $stored_name:literal, |$def:ident| $options:block, |$ctx:pat_param| $body:block) => {
        struct $name;

        impl Task for $name {
            type Output = Option<u64>;
            const DEF: TaskDef = {
                let mut $def = TaskDef::new($stored_name);
                $options;
                $def
            };

            fn write(&self, _: &mut Fields) -> Result<(), serde_json::Error> {
                Ok(())
            }

            fn read(_: &mut Payload<'_>) -> Result<Self, serde_json::Error> {
                Ok(Self)
            }
        }

        impl Implementation for $name {
            type Task = Self;

            async fn handler($ctx: Context, _: Self) -> AttemptOutcome {
                let result: Option<u64> = $body;
                AttemptOutcome::Succeeded(Some(serde_json::to_vec(&result).unwrap().into()))
            }
        }
    };
}

version!(
    Wrong,
    "corrected",
    |def| {
        def.priority = 1;
        def.policy.timeout = Some(Duration::from_millis(10));
        def.policy.max_attempts = Some(1);
    },
    |_| { std::future::pending().await }
);

// It returns the hours that its attempt may take.
version!(
    Corrected,
    "corrected",
    |def| {
        def.priority = 8;
        def.policy.timeout = Some(Duration::from_secs(5 * 3600));
        def.policy.max_attempts = Some(7);
        def.policy.max_crashes = 2;
        def.policy.retention = Duration::from_secs(9 * 3600);
    },
    |ctx| { ctx.remaining().map(|left| left.as_secs().div_ceil(3600)) }
);

async fn deploy<T: Implementation>(fixture: &WorkerFixture<'_>) -> RunningWorker {
    let mut app = fixture.app();
    app.only_registered().register::<T>();
    Worker::new(fixture.client.clone(), app, WorkerFixture::config()).unwrap().start().await.unwrap()
}

async fn a_timeout_reaches_dead_letters_and_waiting_tasks(w: &World) {
    let fixture = WorkerFixture::new(w);
    let call = || Call::new(Wrong).on(&fixture.client);
    let worker = deploy::<Wrong>(&fixture).await;
    let dead = call().await.unwrap();
    let record = fixture.reaches(&dead, Status::DeadLettered).await;
    assert_eq!(record.last_failure().unwrap().kind, ErrorKind::Timeout);
    worker.stop().await;

    let waiting = call().await.unwrap();
    let own = call().timeout(2 * HOUR).await.unwrap();
    let lifted = call().no_timeout().await.unwrap();
    fixture.client.queue("default").dead_letters().requeue("corrected").await.unwrap();
    let worker = deploy::<Corrected>(&fixture).await;
    for (handle, hours) in [(dead, Some(5)), (waiting, Some(5)), (own, Some(2)), (lifted, None)] {
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), hours);
    }
    worker.stop().await;
}

async fn a_schedule_keeps_only_the_options_of_its_call(w: &World) {
    let fixture = WorkerFixture::new(w);
    let schedules = fixture.client.schedules();
    let hourly = NewSchedule::new("hourly", Recurrence::every(HOUR).unwrap(), &Call::new(Wrong).max_crashes(3));
    let id = schedules.add(hourly.unwrap()).await.unwrap();
    let stored = async || schedules.get(&id).await.unwrap().unwrap().schedule;
    let worker = deploy::<Corrected>(&fixture).await;
    eventually("the next run is computed", async || stored().await.next_run_at).await;
    w.advance(HOUR);
    let by_worker = eventually("a run", async || stored().await.last_task_id).await;
    eventually("the definition", async || w.store().definitions(Some("corrected")).await.unwrap().pop_first()).await;
    fixture.client.handle::<u64>(by_worker.clone()).result(TIMEOUT).await.unwrap();
    let by_client = schedules.run_now(&id).await.unwrap().id().clone();

    for task in [by_worker, by_client] {
        assert_eq!(fixture.client.handle::<u64>(task.clone()).result(TIMEOUT).await.unwrap(), 5);
        let record = w.record(&task).await;
        let policy = record.policy;
        assert_eq!((record.priority.level(), policy.max_attempts, policy.retention), (8, Some(7), 9 * HOUR));
        assert_eq!(policy.max_crashes, 3);
    }
    worker.stop().await;
}

async fn wait_for_go() -> Option<u64> {
    current_flow().signal(GO).await;
    None
}

version!(
    Patient,
    "corrected_flow",
    |def| {
        def.workflow = true;
        def.policy.timeout = Some(Duration::from_secs(3 * 3600));
    },
    |_| { wait_for_go().await }
);

version!(
    Hasty,
    "corrected_flow",
    |def| {
        def.workflow = true;
        def.policy.timeout = Some(HOUR);
    },
    |_| { wait_for_go().await }
);

async fn a_started_workflow_keeps_its_deadline(w: &World) {
    let fixture = WorkerFixture::new(w);
    let call = || Call::new(Patient).retention(24 * HOUR).on(&fixture.client);
    let worker = deploy::<Patient>(&fixture).await;
    let (signalled, abandoned) = (call().await.unwrap(), call().await.unwrap());
    fixture.reaches(&signalled, Status::Waiting).await;
    fixture.reaches(&abandoned, Status::Waiting).await;
    worker.stop().await;

    let unstarted = call().await.unwrap();
    let worker = deploy::<Hasty>(&fixture).await;
    let timed_out = async |handle: &Handle<Option<u64>>| {
        fixture.reaches(handle, Status::DeadLettered).await.last_failure().unwrap().message.clone()
    };
    fixture.reaches(&unstarted, Status::Waiting).await;
    w.advance(2 * HOUR);
    assert_eq!(timed_out(&unstarted).await, "its timeout of 1h has passed");
    // A signal that it does not wait for makes the new version look at its deadline.
    signalled.signal(Signal::new("other"), ()).await.unwrap();
    fixture.reaches(&signalled, Status::Waiting).await;
    signalled.signal(GO, ()).await.unwrap();
    fixture.reaches(&signalled, Status::Succeeded).await;
    w.advance(2 * HOUR);
    assert_eq!(timed_out(&abandoned).await, "its timeout of 3h has passed");
    worker.stop().await;
}

#[dtq::task(queue = "corrected_steps")]
async fn late_step() {}

async fn run_late_step() -> Option<u64> {
    current_flow().run(late_step::enqueue()).await.is_ok().then_some(1)
}

version!(
    TooShort,
    "extended_flow",
    |def| {
        def.workflow = true;
        def.policy.timeout = Some(HOUR);
    },
    |_| { run_late_step().await }
);

version!(
    Extended,
    "extended_flow",
    |def| {
        def.workflow = true;
        def.policy.timeout = Some(Duration::from_secs(3 * 3600));
    },
    |_| { run_late_step().await }
);

/// Starts a workflow under the wrong timeout. No worker serves the queue of its step.
async fn start_too_short(fixture: &WorkerFixture<'_>) -> (Handle<Option<u64>>, TaskId) {
    let worker = deploy::<TooShort>(fixture).await;
    let workflow = Call::new(TooShort).dead_letter(false).on(&fixture.client).await.unwrap();
    fixture.reaches(&workflow, Status::Waiting).await;
    // On a cluster, the queue of the step reports its id later.
    let read_step = async || fixture.client.history(workflow.id()).await.unwrap().steps().next()?.task.clone();
    let step = eventually("the step has an id", read_step).await;
    worker.stop().await;
    (workflow, step)
}

async fn serve(fixture: &WorkerFixture<'_>, step: &TaskId) -> RunningWorker {
    let mut app = fixture.app();
    app.only_registered().register::<late_step>();
    let config = WorkerFixture::config().queues([step.queue().clone()]);
    Worker::new(fixture.client.clone(), app, config).unwrap().start().await.unwrap()
}

async fn a_longer_timeout_reaches_a_started_workflow_and_outlasts_a_rollback(w: &World) {
    let fixture = WorkerFixture::new(w);
    let (workflow, step) = start_too_short(&fixture).await;
    w.advance(2 * HOUR);
    let worker = deploy::<Extended>(&fixture).await;
    eventually("the new deadline", async || w.record(workflow.id()).await.due_at.filter(|due| *due > w.now())).await;
    worker.stop().await;

    let workers = [deploy::<TooShort>(&fixture).await, serve(&fixture, &step).await];
    assert_eq!(workflow.result(TIMEOUT).await.unwrap(), Some(1));
    for worker in workers {
        worker.stop().await;
    }
}

async fn a_longer_timeout_is_too_late_once_a_step_has_missed_the_old_one(w: &World) {
    let fixture = WorkerFixture::new(w);
    let (workflow, step) = start_too_short(&fixture).await;
    w.advance(2 * HOUR);
    let worker = serve(&fixture, &step).await;
    eventually("the step is stopped", async || (w.status(&step).await == Status::Cancelled).then_some(())).await;
    worker.stop().await;

    let worker = deploy::<Extended>(&fixture).await;
    fixture.reaches(&workflow, Status::Failed).await;
    worker.stop().await;
}

async fn a_change_keeps_a_started_workflow_for_longer_but_makes_no_step_a_dead_letter(w: &World) {
    let fixture = WorkerFixture::new(w);
    let (workflow, step) = start_too_short(&fixture).await;
    let changes = TaskChanges::new().dead_letter().extend_retention(9 * HOUR);
    let due_at = w.record(workflow.id()).await.due_at;
    assert_eq!(workflow.change(changes, "").await.unwrap(), ActionOutcome::Done);
    let record = w.record(workflow.id()).await;
    assert_eq!((record.status, record.due_at), (Status::Waiting, due_at));
    assert_eq!((record.policy.dead_letter, record.policy.retention), (true, 9 * HOUR));
    let refusal = fixture.client.change(&step, changes, "").await.unwrap();
    assert_eq!(refusal, ActionOutcome::Unchangeable(ChangeRefusal::StepDeadLetter));

    let workers = [deploy::<TooShort>(&fixture).await, serve(&fixture, &step).await];
    assert_eq!(workflow.result(TIMEOUT).await.unwrap(), Some(1));
    assert_eq!(w.record(workflow.id()).await.policy.retention, 9 * HOUR);
    for worker in workers {
        worker.stop().await;
    }
}

on_all_stores! {
    a_longer_timeout_reaches_a_started_workflow_and_outlasts_a_rollback,
    a_longer_timeout_is_too_late_once_a_step_has_missed_the_old_one,
    a_change_keeps_a_started_workflow_for_longer_but_makes_no_step_a_dead_letter,
    a_timeout_reaches_dead_letters_and_waiting_tasks,
    a_schedule_keeps_only_the_options_of_its_call,
    a_started_workflow_keeps_its_deadline,
}
