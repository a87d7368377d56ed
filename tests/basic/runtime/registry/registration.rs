//! Matching stored tasks to functions: names, aliases, arguments and state.

use std::time::Duration;

use dtq::__private::{AttemptOutcome, Fields, Payload, Read, Written};
use dtq::prelude::*;
use dtq::types::limits::{LimitChanges, Rate};
use dtq::types::{ErrorKind, Status};
use dtq::{TaskDef, Worker, WorkerConfig, WorkerError};
use dtq_tests::{TIMEOUT, WorkerFixture, World, failures, on_all_stores, task};

#[dtq::task]
pub(crate) async fn takes_a_number(n: u8) -> u8 {
    n
}

/// A task written by hand, with the same name as the one above.
#[derive(Debug)]
struct Twin;

impl Task for Twin {
    type Output = ();
    const DEF: TaskDef = TaskDef::new("takes_a_number");

    fn write(&self, _: &mut Fields) -> Written {
        Ok(())
    }

    fn read(_: &mut Payload<'_>) -> Read<Self> {
        Ok(Self)
    }
}

impl dtq::Implementation for Twin {
    type Task = Self;

    async fn handler(_: Context, _: Self) -> AttemptOutcome {
        AttemptOutcome::Succeeded(None)
    }
}

async fn arguments_that_no_worker_decodes_are_a_permanent_failure(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().unknown_task_timeout(Duration::ZERO)).await;
    for (payload, words) in [
        (r#"{"n":"seven"}"#, "expected u8"),
        (r#"{"n":300}"#, "expected u8"),
        (r#"{"m":1}"#, "missing field `n`"),
        ("not json", "expected ident"),
        ("", "EOF"),
    ] {
        let handle = fixture.client.handle::<u8>(w.enqueue(task("takes_a_number").payload(payload)).await);
        let record = fixture.reaches(&handle, Status::DeadLettered).await;
        let (attempt, kind, message) = failures(&record)[0];
        assert_eq!((attempt, kind), (1, ErrorKind::Undecodable));
        assert!(
            message.contains("the stored arguments do not match the function's parameters") && message.contains(words),
            "{message}"
        );
    }
    worker.stop().await;
}

async fn an_unregistered_task_is_a_permanent_failure(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().unknown_task_timeout(Duration::ZERO)).await;
    let handle = fixture.client.handle::<u8>(w.enqueue(task("of.another.program")).await);
    let record = fixture.reaches(&handle, Status::DeadLettered).await;
    let (attempt, kind, message) = failures(&record)[0];
    assert_eq!((attempt, kind), (1, ErrorKind::UnknownTask));
    assert!(message.contains(r#"no task named "of.another.program" is registered"#), "{message}");
    worker.stop().await;
}

async fn a_worker_does_not_start_with_wrong_state_or_two_tasks_of_one_name(w: &World) {
    let fixture = WorkerFixture::new(w);
    let start = |app| Worker::new(fixture.client.clone(), app, WorkerConfig::new());
    let error = start(App::new()).unwrap_err();
    assert!(matches!(error, WorkerError::Registry(_)), "{error:?}");
    let text = error.to_string();
    assert!(text.contains("Probe") && text.contains("app.state(..)"), "{text}");
    let mut app = fixture.app();
    app.state(1_u8).state(2_u8);
    let text = start(app).unwrap_err().to_string();
    assert!(text.contains("called twice with the type u8"), "{text}");
    let mut app = fixture.app();
    app.register::<Twin>();
    let text = start(app).unwrap_err().to_string();
    assert!(text.contains(r#"two tasks are named "takes_a_number""#), "{text}");
    assert!(text.matches("registration.rs:").count() == 2, "{text}");
    let mut app = fixture.app();
    app.register::<takes_a_number>();
    assert!(start(app).is_ok(), "the same task twice is one");
}

#[dtq::task(aliases = ["renamed.once", "renamed:twice"])]
async fn renamed_task(n: u8) -> u8 {
    n
}

async fn a_task_stored_under_an_old_name_is_run_by_the_new_one(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for (n, name) in [(1, "renamed.once"), (2, "renamed:twice"), (3, "renamed_task")] {
        let payload = format!(r#"{{"n":{n}}}"#);
        let handle = fixture.client.handle::<u8>(w.enqueue(task(name).payload(payload)).await);
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), n, "{name}");
    }
    worker.stop().await;
}

async fn after_a_rollback_a_task_with_a_new_name_waits_and_uses_no_attempt(w: &World) {
    let fixture = WorkerFixture::new(w);
    let newer = w.enqueue(task("takes_an_integer").priority(9).max_attempts(1)).await;
    let older = w.enqueue(task("takes_a_number")).await;
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    tokio::time::timeout(TIMEOUT, worker.idle()).await.unwrap();
    worker.stop().await;
    assert_eq!(w.status(&older).await, Status::Succeeded);
    let waiting = w.claim_one().await;
    assert_eq!((waiting.lease.task_id, &*waiting.task, waiting.lease.attempt), (newer, "takes_an_integer", 1));
}

async fn undecodable_tasks_outlast_an_outage_and_leave_half_of_a_rate(w: &World) {
    const HOUR: Duration = Duration::from_secs(3600);
    let fixture = WorkerFixture::new(w);
    let limits = LimitChanges::new().task_rate("takes_a_number", Rate::per_hour(1).burst(3));
    fixture.client.queue("default").set_limits(limits, "").await.unwrap();
    let ids = w.enqueue_new(vec![task("takes_a_number").payload(r#"{"n":300}"#).max_attempts(1).build(); 3]).await;

    for _ in 0..2 {
        let worker = fixture.worker().await;
        tokio::time::timeout(TIMEOUT, worker.idle()).await.unwrap();
        worker.stop().await;
        let mut hours = Vec::new();
        for id in &ids {
            let record = w.record(id).await;
            let delay = record.due_at.unwrap().since(record.attempts.last().unwrap().ended_at);
            hours.push((delay + HOUR / 2).as_secs() / 3600);
        }
        hours.sort_unstable();
        assert_eq!(hours, [2, 4, 6]);
        w.advance(48 * HOUR);
    }
}

on_all_stores! {
    after_a_rollback_a_task_with_a_new_name_waits_and_uses_no_attempt,
    undecodable_tasks_outlast_an_outage_and_leave_half_of_a_rate,
    arguments_that_no_worker_decodes_are_a_permanent_failure,
    an_unregistered_task_is_a_permanent_failure,
    a_worker_does_not_start_with_wrong_state_or_two_tasks_of_one_name,
    a_task_stored_under_an_old_name_is_run_by_the_new_one,
}
