//! Requeuing one task, many tasks or a workflow over HTTP.

use std::time::Duration;

use dtq::store::{Settlement, Transition};
use dtq_tests::{claim_request, failure};

use super::*;
use crate::sample_workflows::refunded_order;

const HOUR: Duration = Duration::from_secs(3600);

async fn a_task_is_requeued_with_a_checked_payload(w: &World) {
    let api = Api::new(w).await;
    let delivery = w.running(task("web_number")).await;
    let requeue = format!("POST /tasks/{}/requeue", delivery.lease.task_id);
    assert_eq!(api.expect(409, &requeue, json!({})).await["task_status"], "running");
    w.fail(&delivery).await;
    api.refuses(&requeue, json!({ "payload": { "number": -1 } }), "/payload/number", "u64").await;
    api.expect(200, &requeue, json!({ "payload": { "number": 5 } })).await;
    let delivery = w.claim_one().await;
    assert_eq!(delivery.payload, r#"{"number":5}"#);
    w.succeed(&delivery).await;
    api.expect(409, &requeue, json!({})).await;
    api.expect(200, &requeue, json!({ "include_succeeded": true })).await;
}

/// Makes dead letters of all ready tasks. Returns their ids.
async fn fail_all(w: &World, message: &str) -> Vec<TaskId> {
    let deliveries = w.drain(claim_request(128)).await;
    let ids = deliveries.iter().map(|delivery| delivery.lease.task_id.clone()).collect();
    let failed = |delivery| Settlement { delivery, transition: Transition::Failed { failure: failure(message) } };
    w.store().settle(deliveries.into_iter().map(failed).collect()).await.unwrap();
    ids
}

async fn tasks_that_fail_again_are_requeued_once_although_replies_are_lost(w: &World) {
    let api = Api::new(w).await;
    let mut ids = w.enqueue_many(1300, || task("x")).await;
    fail_all(w, "down").await;
    let mut request =
        json!({ "filter": { "queue": "default" }, "time_limit": "0s", "as_of": api.get("/dead-letters").await["now"] });
    w.advance(HOUR);
    let mut requeued = Vec::new();
    let mut parts = 0;
    while parts == 0 || !request["after"].is_null() {
        let mut cut =
            http::begin(&api.address, "POST /dtq/api/v1/dead-letters/requeue", &OPERATOR, &request.to_string()).await;
        http::read_until(&mut cut, "200 OK").await;
        drop(cut);
        requeued.extend(fail_all(w, "down").await);
        request["after"] = api.expect(200, "POST /dead-letters/requeue", request.clone()).await["next"].take();
        requeued.extend(fail_all(w, "down").await);
        parts += 1;
        assert!(requeued.len() <= ids.len());
    }
    ids.sort();
    requeued.sort();
    assert!(parts > 2 && requeued == ids, "{} tasks in {parts} parts", requeued.len());
}

async fn a_group_is_requeued_by_its_pattern(w: &World) {
    let api = Api::new(w).await;
    for message in ["late by 3 s again", "late by 3 s", "late by 17 s"] {
        w.enqueue(task("x")).await;
        fail_all(w, message).await;
        w.advance(HOUR);
    }
    let group = &api.get("/failures").await["items"][0];
    assert_eq!(json!([group["error_pattern"], group["count"]]), json!(["late by # s", 2]));
    let request = json!({ "filter": { "queue": "default", "error_pattern": group["error_pattern"] } });
    assert_eq!(api.expect(200, "POST /dead-letters/requeue", request).await["done"], 2);
    assert_eq!(api.get("/audit").await["items"][0]["target"], "status:dead_lettered error_pattern:\"late by # s\"");
}

async fn a_refused_requeue_says_why_it_needs_force(w: &World) {
    let api = Api::new(w).await;
    let one = format!("POST /tasks/{}/requeue", refunded_order(w).await);
    refunded_order(w).await;
    let refusal = api.expect(409, &one, json!({})).await;
    assert!(refusal["outcome"] == "needs_force" && refusal.to_string().contains("`sample_refund`"), "{refusal}");
    api.expect(200, &one, json!({ "force": true })).await;

    let all = async |force: bool| {
        api.expect(200, "POST /dead-letters/requeue", json!({ "filter": { "queue": ["default"] }, "force": force }))
            .await
    };
    assert_eq!(all(false).await["refused"][0]["outcome"], "needs_force");
    assert_eq!(all(true).await["done"], 1);
}

on_all_stores! {
    a_task_is_requeued_with_a_checked_payload,
    tasks_that_fail_again_are_requeued_once_although_replies_are_lost,
    a_group_is_requeued_by_its_pattern,
    a_refused_requeue_says_why_it_needs_force,
}
