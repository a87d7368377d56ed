//! The task that the store enqueues in the transition that fails another one.

use std::time::Duration;

use dtq::store::Transition;
use dtq::types::limits::LimitChanges;
use dtq::types::{Delivery, FailureHandler, Priority, Status};
use dtq_tests::{LEASE, TaskBuilder, World, failure, on_all_stores, task, with};
use serde_json::{Value, json};

const MINUTE: Duration = Duration::from_secs(60);

fn hook() -> TaskBuilder {
    task("hook").payload(r#"{"customer":7}"#).on_failure(FailureHandler::new("alert", "failed"))
}

/// Returns the argument of a handler.
fn failed(handler: &Delivery) -> Value {
    assert_eq!(handler.task, "alert");
    serde_json::from_slice::<Value>(&handler.payload).unwrap()["failed"].take()
}

async fn the_handler_gets_the_failure_the_metadata_and_its_own_options(w: &World) {
    let mut handler = with!(FailureHandler::new("alert", "failed"), priority = Priority::new(9).unwrap());
    handler.policy.max_attempts = Some(2);
    handler.policy.timeout = Some(MINUTE);
    let running = w.running(hook().on_failure(handler.clone()).meta("request", "a/b")).await;
    w.settle_to(&running, Transition::Failed { failure: failure("\"é\"\n\\") }, Status::DeadLettered).await;

    let alert = w.claim_one().await;
    let error = json!({"kind": "error", "message": "\"é\"\n\\"});
    assert_eq!(failed(&alert), json!({"id": running.lease.task_id, "args": {"customer": 7}, "error": error}));
    assert_eq!(
        (alert.priority, &alert.policy, &alert.metadata),
        (handler.priority, &handler.policy, &running.metadata)
    );
}

async fn a_repeated_settlement_enqueues_no_second_handler(w: &World) {
    let running = w.running(hook()).await;
    w.fail(&running).await;
    w.fail(&running).await;
    assert_eq!(w.stats().await.queued, 1);
}

async fn a_lost_last_attempt_enqueues_the_handler(w: &World) {
    let running = w.running(hook().max_attempts(1)).await;
    w.advance(2 * LEASE);
    let [alert] = &w.sweep(10).await[..] else { panic!("not one handler") };
    assert_eq!(failed(alert)["error"]["kind"], "worker_lost");

    w.settle(&running, Transition::Failed { failure: failure("late") }).await;
    assert_eq!(w.stats().await.queued, 0);
}

async fn each_permanent_failure_has_its_handler_after_retries_and_requeues(w: &World) {
    let first = w.running(hook()).await;
    w.retry(&first, Duration::ZERO).await;
    for _ in 0..2 {
        w.fail(&w.claim_one().await).await;
        let alert = w.claim_one().await;
        assert_eq!(failed(&alert)["id"], json!(first.lease.task_id));
        w.succeed(&alert).await;
        w.requeue(&first.lease.task_id).await;
    }
}

async fn the_handler_needs_no_record_and_no_room_in_the_queue(w: &World) {
    let running = w.running(hook().no_dead_letter().retention(Duration::ZERO)).await;
    w.set_limits(LimitChanges::new().depth(0)).await;
    w.fail(&running).await;
    assert_eq!(failed(&w.claim_one().await)["args"]["customer"], 7);
}

async fn other_ends_enqueue_no_handler(w: &World) {
    for status in [Status::Succeeded, Status::Cancelled] {
        w.create_as(status, hook()).await;
    }
    let running = w.running(hook()).await;
    w.cancel(&running.lease.task_id).await;
    w.settle_to(&running, Transition::Failed { failure: failure("interrupted") }, Status::Cancelled).await;
    assert_eq!(w.stats().await.unfinished(), 0);
}

on_all_stores! {
    the_handler_gets_the_failure_the_metadata_and_its_own_options,
    a_repeated_settlement_enqueues_no_second_handler,
    a_lost_last_attempt_enqueues_the_handler,
    each_permanent_failure_has_its_handler_after_retries_and_requeues,
    the_handler_needs_no_record_and_no_room_in_the_queue,
    other_ends_enqueue_no_handler,
}
