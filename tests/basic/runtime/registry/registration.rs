//! Matching stored tasks to functions: names, aliases, arguments and state.

use std::time::Duration;

use dtq::__private::{AttemptOutcome, Fields, Payload, Read, Written};
use dtq::prelude::*;
use dtq::store::{BATCH, TaskAction};
use dtq::types::limits::{LimitChanges, Rate};
use dtq::types::{ErrorKind, Status};
use dtq::{TaskDef, Worker, WorkerConfig, WorkerError};
use dtq_tests::{TIMEOUT, WorkerFixture, World, failures, info, lasting, on_all_stores, on_simulated_time, task};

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

async fn a_worker_does_not_start_with_missing_state_or_two_tasks_of_one_name(w: &World) {
    let fixture = WorkerFixture::new(w);
    let start = |app| Worker::new(fixture.client.clone(), app, WorkerConfig::new());
    let error = start(App::new()).unwrap_err();
    assert!(matches!(error, WorkerError::Registry(_)), "{error:?}");
    let text = error.to_string();
    assert!(text.contains("Probe") && text.contains("app.state(..)"), "{text}");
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

async fn a_call_without_keys_stores_its_aliases(w: &World) {
    let handle = renamed_task::enqueue(1).on(&w.client()).await.unwrap();
    assert_eq!(w.record(handle.id()).await.aliases, ["renamed.once", "renamed:twice"]);
}

async fn after_a_rollback_a_worker_is_not_idle_until_it_has_run_the_renamed_tasks(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut newer = info("newer");
    newer.tasks = vec!["takes_an_integer".into()];
    w.heartbeat(newer, Duration::from_secs(3600)).await;
    let renamed = w.enqueue(task("takes_an_integer").alias("takes_a_number")).await;
    let unknown = w.enqueue(task("of.another.program").alias("also.unknown")).await;
    let worker = fixture.worker().await;
    tokio::time::timeout(TIMEOUT, worker.idle()).await.unwrap();
    assert_eq!(w.status(&renamed).await, Status::Queued);

    w.store().deregister("newer").await.unwrap();
    tokio::time::timeout(TIMEOUT, worker.idle()).await.unwrap();
    assert_eq!(w.status(&renamed).await, Status::Succeeded);
    assert_eq!(w.status(&unknown).await, Status::Queued);
    worker.stop().await;
}

async fn after_a_rollback_a_task_with_a_stopped_alias_hides_none_with_another_alias(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut newer = info("newer");
    newer.tasks = vec!["takes_an_integer".into()];
    w.heartbeat(newer, Duration::from_secs(3600)).await;
    w.set_limits(LimitChanges::new().task_concurrency("renamed_task", 0)).await;
    let stopped = w.enqueue(task("takes_an_integer").alias("renamed_task").priority(9)).await;
    let startable = w.enqueue(task("takes_an_integer").alias("takes_a_number")).await;
    let worker = fixture.worker().await;
    tokio::time::timeout(TIMEOUT, worker.idle()).await.unwrap();

    w.store().deregister("newer").await.unwrap();
    tokio::time::timeout(TIMEOUT, worker.idle()).await.unwrap();
    assert_eq!(w.status(&startable).await, Status::Succeeded);
    assert_eq!(w.status(&stopped).await, Status::Queued);
    worker.stop().await;
}

async fn after_a_rollback_a_task_without_aliases_hides_no_later_one_of_its_priority(w: &World) {
    let fixture = WorkerFixture::new(w);
    let without_aliases = w.enqueue(task("takes_an_integer")).await;
    let renamed = w.enqueue(task("takes_an_integer").alias("takes_a_number")).await;
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    tokio::time::timeout(TIMEOUT, worker.idle()).await.unwrap();
    worker.stop().await;
    assert_eq!(w.status(&renamed).await, Status::Succeeded);
    assert!(matches!(w.status(&without_aliases).await, Status::Queued | Status::Delayed));
}

async fn after_a_rollback_tasks_without_aliases_hide_none_of_a_lower_priority(w: &World) {
    let fixture = WorkerFixture::new(w);
    let plain = w.enqueue(task("takes_an_integer").priority(9)).await;
    let with_key = w.enqueue(task("takes_an_integer").priority(8).key("k")).await;
    let renamed = w.enqueue(task("takes_an_integer").alias("takes_a_number")).await;
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    tokio::time::timeout(TIMEOUT, worker.idle()).await.unwrap();
    assert_eq!(w.status(&renamed).await, Status::Succeeded);

    // Once they hide nothing, they stay ready, so that the timeout for unknown tasks applies.
    for id in [&plain, &with_key] {
        w.act_on(id, TaskAction::RunNow).await;
    }
    let last = fixture.client.handle::<u8>(w.enqueue(task("takes_a_number")).await);
    last.result(TIMEOUT).await.unwrap();
    worker.stop().await;
    for id in [&plain, &with_key] {
        let record = w.record(id).await;
        assert_eq!((record.task.as_str(), record.status), ("takes_an_integer", Status::Queued));
    }
}

async fn after_a_rollback_a_renamed_task_is_found_behind_a_full_page_and_a_paused_group(w: &World) {
    // The worker reads one page every 10 seconds.
    const THREE_CHECKS: Duration = Duration::from_secs(35);
    let fixture = WorkerFixture::new(w);
    fixture.client.queue("default").group("paused").pause("").await.unwrap();
    let without_aliases = w.enqueue_many(BATCH + 10, || task("takes_an_integer").priority(9)).await;
    let paused = w.enqueue(task("takes_an_integer").alias("takes_a_number").priority(8).group("paused")).await;
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    lasting(THREE_CHECKS).await;
    for id in &without_aliases {
        assert_eq!(w.status(id).await, Status::Queued, "no task is snoozed to reach a paused one");
    }

    // `worker.idle()` would find this task without the periodic check.
    let renamed = w.enqueue(task("takes_an_integer").alias("takes_a_number")).await;
    fixture.client.handle::<u8>(renamed).result(THREE_CHECKS + TIMEOUT).await.unwrap();
    worker.stop().await;
    let record = w.record(&paused).await;
    assert_eq!((record.task.as_str(), record.status), ("takes_an_integer", Status::Queued));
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
    a_call_without_keys_stores_its_aliases,
    after_a_rollback_a_worker_is_not_idle_until_it_has_run_the_renamed_tasks,
    after_a_rollback_a_task_with_a_stopped_alias_hides_none_with_another_alias,
    after_a_rollback_a_task_without_aliases_hides_no_later_one_of_its_priority,
    after_a_rollback_tasks_without_aliases_hide_none_of_a_lower_priority,
    undecodable_tasks_outlast_an_outage_and_leave_half_of_a_rate,
    arguments_that_no_worker_decodes_are_a_permanent_failure,
    an_unregistered_task_is_a_permanent_failure,
    a_worker_does_not_start_with_missing_state_or_two_tasks_of_one_name,
    a_task_stored_under_an_old_name_is_run_by_the_new_one,
}

on_simulated_time! {
    after_a_rollback_a_renamed_task_is_found_behind_a_full_page_and_a_paused_group,
}
