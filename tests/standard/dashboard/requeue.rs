//! The buttons that requeue tasks and workflows.

use dtq::types::Status;
use dtq_tests::{on_all_stores, task};

use super::workflows::{FORCE, path};
use super::*;
use crate::sample_workflows::refunded_order;

async fn a_row_of_failures_requeues_only_what_it_showed(w: &World) {
    fail_many(w, 3, || task("charge"), "order 17: timed out").await;
    fail_many(w, 2, || task("charge"), "order 17: timed out twice").await;
    fail_many(w, 1, || task("refund"), "order 18: declined").await;
    let page = open(w, "/failures").await;
    page.has("Dead letters", "3").has("Dead letters", "2").has("Dead letters", "1");
    w.advance(MINUTE);
    fail_many(w, 4, || task("charge"), "order 19: timed out").await;
    let future = w.now().plus(HOUR).as_millis().to_string();
    page.press("Requeue 3", &[("as_of", &future)]).await.shows("the store's current time");
    assert_eq!(page.press("Requeue 3", &[]).await.headline(), "3 requeued.");
    assert_eq!(page.press("Requeue 3", &[]).await.headline(), "No task would be requeued.");
    assert_eq!(page.press("Discard 2", &[]).await.headline(), "2 discarded.");
    assert_eq!((w.stats().await.queued, w.stats().await.dead_letters), (3, 5));
}

async fn a_task_is_requeued_with_every_digit_of_another_payload(w: &World) {
    let id = w.create_as(Status::DeadLettered, task("a")).await.id;
    let page = open(w, &format!("/task?id={id}")).await;
    let payload = r#"{"n":9007199254740993,"x":1e-320}"#;
    assert_eq!(page.press("Requeue with this payload", &[("payload", "{")]).await.status, 422);
    let ready = page.press("Requeue with this payload", &[("payload", payload), ("reason", "corrected")]).await;
    ready
        .shows("a is queued.")
        .shows("9007199254740993,")
        .shows("1e-320")
        .shows("ann requeued 1 task in default: “corrected”");
    assert_eq!(w.record(&id).await.payload, payload);
    page.press("Requeue", &[]).await.shows("Nothing was changed: its status is queued");
    ready.press("Cancel task", &[("reason", "ordered twice")]).await.shows("a was cancelled.").shows("ordered twice");
}

async fn a_refused_requeue_offers_force(w: &World) {
    let id = refunded_order(w).await;
    let question = open(w, &path(&id)).await.press("Requeue", &[]).await;
    question.shows("it has started sample_refund");
    assert_eq!(w.status(&id).await, Status::DeadLettered);
    question.press(FORCE, &[]).await.shows("sample_saga is queued.");
}

async fn a_bulk_requeue_offers_force_for_the_workflows_that_it_has_refused(w: &World) {
    let id = refunded_order(w).await;
    let question = open(w, "/tasks?filter=status:dead_lettered").await.press("Requeue all", &[]).await;
    question.shows("0 requeued.").has("Note", "1 skipped (needs force).").shows("it has started sample_refund");
    assert_eq!(question.press(FORCE, &[]).await.headline(), "1 requeued.");
    assert_eq!(w.status(&id).await, Status::Queued);
}

async fn a_workflow_is_restarted_with_another_payload(w: &World) {
    let id = refunded_order(w).await;
    let question = open(w, &path(&id)).await.press("Requeue with this payload", &[("payload", "{}")]).await;
    question.shows("a restart repeats its tasks").press(FORCE, &[]).await.shows("sample_saga is queued.");
}

on_all_stores! {
    a_bulk_requeue_offers_force_for_the_workflows_that_it_has_refused,
    a_workflow_is_restarted_with_another_payload,
    a_row_of_failures_requeues_only_what_it_showed,
    a_task_is_requeued_with_every_digit_of_another_payload,
    a_refused_requeue_offers_force,
}
