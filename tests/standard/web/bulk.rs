//! Actions on many tasks.

use std::time::Duration;

use dtq::store::{Settlement, Transition};
use dtq_tests::{failure, want};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// Makes dead letters of all ready tasks. Returns their ids.
async fn fail_all(w: &World, message: &str) -> Vec<TaskId> {
    let deliveries = w.drain(want(128)).await;
    let ids = deliveries.iter().map(|delivery| delivery.lease.task_id.clone()).collect();
    let failed = |delivery| Settlement { delivery, transition: Transition::Failed { failure: failure(message) } };
    w.store().settle(deliveries.into_iter().map(failed).collect()).await.unwrap();
    ids
}

async fn tasks_that_fail_again_are_requeued_once_although_replies_are_lost(w: &World) {
    let api = Api::new(w).await;
    let mut ids = w.enqueue_many(1300, || task("x")).await;
    fail_all(w, "down").await;
    let mut request = json!({ "queue": "default", "time": "0s", "as_of": api.get("/dead-letters").await["now"] });
    w.advance(HOUR);
    let (mut requeued, mut parts) = (Vec::new(), 0);
    while parts == 0 || !request["next"].is_null() {
        let mut cut =
            http::begin(&api.address, "POST /dtq/api/v1/dead-letters/requeue", &OPERATOR, &request.to_string()).await;
        http::read_until(&mut cut, "200 OK").await;
        drop(cut);
        requeued.extend(fail_all(w, "down").await);
        request["next"] = api.expect(200, "POST /dead-letters/requeue", request.clone()).await["next"].take();
        requeued.extend(fail_all(w, "down").await);
        parts += 1;
        assert!(requeued.len() <= ids.len());
    }
    ids.sort();
    requeued.sort();
    assert!(parts > 2 && requeued == ids, "{} tasks in {parts} parts", requeued.len());
}

async fn dead_letters_are_matched_as_of_an_instant(w: &World) {
    let api = Api::new(w).await;
    let old = w.bring(Status::DeadLettered, task("x")).await.id;
    w.advance(2 * HOUR);
    let (recent, as_of) = (w.bring(Status::DeadLettered, task("x")).await.id, w.now());
    w.advance(2 * HOUR);
    let later = w.bring(Status::DeadLettered, task("x")).await.id;
    assert_eq!(id_of(&api.get("/dead-letters").await["items"][0]), later);
    for (action, filter) in [("purge", "older_than"), ("discard", "newer_than")] {
        let request = json!({ "queue": "default", "as_of": as_of, "filter": { filter: "1h" } });
        assert_eq!(api.expect(200, &format!("POST /dead-letters/{action}"), request).await["done"], 1, "{action}");
    }
    assert!(w.get(&old).await.is_none() && w.record(&recent).await.discarded_at.is_some());
    assert!(w.dead_letters().await.iter().map(|letter| &letter.id).eq([&later]));
}

async fn tasks_are_matched_as_of_an_instant(w: &World) {
    let api = Api::new(w).await;
    let old = w.enqueue(task("x")).await;
    w.advance(2 * HOUR);
    w.enqueue_many(600, || task("x")).await;
    let as_of = w.now();
    w.advance(2 * HOUR);
    let later = w.enqueue(task("x")).await;
    let request = json!({ "queue": "default", "as_of": as_of, "filter": { "older_than": "1h" } });
    assert_eq!(api.expect(200, "POST /tasks/cancel", request).await["done"], 1);
    assert_eq!(w.status(&old).await, Status::Cancelled);
    let running = w.claim_one().await.lease.task_id;
    let first = api.expect(200, "POST /queues/default/purge", json!({ "as_of": as_of, "time": "0s" })).await;
    let mut next = first["next"].clone();
    assert!(next.is_string(), "{first}");
    while !next.is_null() {
        next = api.expect(200, "POST /queues/default/purge", json!({ "as_of": first["as_of"], "next": next })).await["next"].take();
    }
    assert_eq!((w.stats().await.queued, w.status(&later).await), (1, Status::Queued));
    assert!(!w.record(&running).await.cancel_requested);
}

async fn a_group_is_requeued_by_its_pattern(w: &World) {
    let api = Api::new(w).await;
    for message in ["late by 3 s again", "late by 3 s", "late by 17 s"] {
        w.enqueue(task("x")).await;
        fail_all(w, message).await;
        w.advance(HOUR);
    }
    let group = &api.get("/dead-letters/groups").await["items"][0];
    assert_eq!(json!([group["message"], group["count"]]), json!(["late by # s", 2]));
    let request = json!({ "queue": "default", "filter": { "pattern": group["message"] } });
    assert_eq!(api.expect(200, "POST /dead-letters/requeue", request).await["done"], 2);
    assert_eq!(api.get("/audit").await["items"][0]["target"], "dead letters with the error \"late by # s\"");
}

async fn a_doubtful_request_changes_nothing(w: &World) {
    let api = Api::new(w).await;
    w.bring(Status::DeadLettered, task("x")).await;
    let id = w.enqueue(task("x")).await;
    for route in ["POST /dead-letters/purge", "POST /tasks/cancel"] {
        for (request, pointer, words) in [
            (json!({}), "/queue", "required"),
            (json!({ "queue": "default", "task": "y" }), "/task", "unknown field"),
            (json!({ "queue": "default", "filter": { "tsak": "y" } }), "/filter/tsak", "`task`"),
            (json!({ "queue": "default", "filter": { "status": "failed" } }), "/filter/status", "status"),
            (json!({ "queue": "default", "next": "1" }), "/as_of", "send the `as_of`"),
            (json!({ "queue": "default", "next": "x", "as_of": w.now() }), "/next", "next: "),
            (json!({ "queue": "default", "as_of": w.now().plus(HOUR) }), "/as_of", "the time of the store"),
        ] {
            api.refuses(route, request, pointer, words).await;
        }
        api.expect(404, route, json!({ "queue": "defualt" })).await;
    }
    assert_eq!((w.dead_letters().await.len(), w.status(&id).await), (1, Status::Queued));
}

on_both_stores!(
    tasks_that_fail_again_are_requeued_once_although_replies_are_lost,
    dead_letters_are_matched_as_of_an_instant,
    tasks_are_matched_as_of_an_instant,
    a_group_is_requeued_by_its_pattern,
    a_doubtful_request_changes_nothing,
);
