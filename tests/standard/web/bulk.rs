//! Actions on many tasks.

use std::time::Duration;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

async fn dead_letters_are_matched_as_of_an_instant(w: &World) {
    let api = Api::new(w).await;
    let old = w.create_as(Status::DeadLettered, task("x")).await.id;
    w.advance(2 * HOUR);
    let recent = w.create_as(Status::DeadLettered, task("x")).await.id;
    let as_of = w.now();
    w.advance(2 * HOUR);
    let later = w.create_as(Status::DeadLettered, task("x")).await.id;
    assert_eq!(id_of(&api.get("/dead-letters?newest_first=true").await["items"][0]), later);
    for (action, filter) in [("purge", "finished_before"), ("discard", "finished_since")] {
        let request = json!({ "as_of": as_of, "filter": { "queue": "default", filter: "1h" } });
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
    let request = json!({ "as_of": as_of, "filter": { "queue": "default", "enqueued_before": "1h" } });
    assert_eq!(api.expect(200, "POST /tasks/cancel", request).await["done"], 1);
    assert_eq!(w.status(&old).await, Status::Cancelled);
    let running = w.claim_one().await.lease.task_id;
    let first = api.expect(200, "POST /queues/default/purge", json!({ "as_of": as_of, "time_limit": "0s" })).await;
    let mut next = first["next"].clone();
    assert!(next.is_string(), "{first}");
    while !next.is_null() {
        next = api.expect(
            200,
            "POST /queues/default/purge",
            json!({ "as_of": first["as_of"], "after": next })
        ).await["next"].take();
    }
    assert_eq!((w.stats().await.queued, w.status(&later).await), (1, Status::Queued));
    assert!(!w.record(&running).await.cancel_requested);
}

async fn a_doubtful_request_changes_nothing(w: &World) {
    let api = Api::new(w).await;
    w.create_as(Status::DeadLettered, task("x")).await;
    let id = w.enqueue(task("x")).await;
    for route in ["POST /dead-letters/purge", "POST /tasks/cancel"] {
        for (request, pointer, words) in [
            (json!({ "filter": { "queue": ["default"], "task": null } }), "/filter/task", "leave out the field"),
            (json!({ "filter": { "queue": "default", "search": "" } }), "/filter/search", "is empty"),
            (json!({}), "/filter/queue", "required"),
            (json!({ "filter": { "queue": "default" }, "task": "y" }), "/task", "unknown field"),
            (json!({ "filter": { "queue": "default", "tsak": "y" } }), "/filter/tsak", "`task`"),
            (json!({ "filter": { "queue": "default", "status": "failed" } }), "/filter/status", "status"),
            (json!({ "filter": { "queue": "default" }, "after": "1" }), "/as_of", "send the `as_of`"),
            (json!({ "filter": { "queue": "default" }, "after": "x", "as_of": w.now() }), "/after", "after: "),
            (
                json!({ "filter": { "queue": "default" }, "as_of": w.now().plus(HOUR) }),
                "/as_of",
                "the store's current time",
            ),
        ] {
            api.refuses(route, request, pointer, words).await;
        }
        api.expect(404, route, json!({ "filter": { "queue": "defualt" } })).await;
    }
    assert_eq!((w.dead_letters().await.len(), w.status(&id).await), (1, Status::Queued));
    assert_eq!(
        api.expect(200, "POST /tasks/cancel", json!({ "filter": { "task": "x" } })).await["done"],
        1,
        "this is enough"
    );
}

async fn a_task_that_fails_again_is_run_now_only_once(w: &World) {
    let api = Api::new(w).await;
    let retried = w.create_as(Status::Retrying, task("x")).await.id;
    let snoozed = w.create_as(Status::Delayed, task("x")).await.id;
    let request = json!({ "filter": { "queue": "default" }, "as_of": api.get("/tasks").await["now"] });
    w.advance(Duration::from_secs(1));
    assert_eq!(api.expect(200, "POST /tasks/run-now", request.clone()).await["done"], 2);

    w.retry(&w.claim_one().await, HOUR).await;
    w.snooze(&w.claim_one().await, HOUR).await;
    assert_eq!(api.expect(200, "POST /tasks/run-now", request).await["done"], 0);
    assert_eq!((w.status(&retried).await, w.status(&snoozed).await), (Status::Retrying, Status::Delayed));
}

async fn the_first_page_of_dead_letters_skips_queues_without_any(w: &World) {
    w.enqueue(task("x").queue("a")).await;
    let id = w.create_as(Status::DeadLettered, task("x").queue("b")).await.id;
    let page = Api::new(w).await.get("/dead-letters").await;
    assert_eq!((id_of(&page["items"][0]), &page["incomplete"], &page["next"]), (id, &json!(false), &Value::Null));
}

async fn a_cancellation_leaves_out_tasks_that_got_the_status_later(w: &World) {
    let api = Api::new(w).await;
    let confirmed = w.create_as(Status::Retrying, task("x")).await.id;
    let running = w.running(task("x")).await;
    let request = json!({ "filter": { "queue": "default", "status": "retrying" }, "as_of": w.now() });
    w.advance(Duration::from_secs(1));
    w.retry(&running, HOUR).await;
    assert_eq!(api.expect(200, "POST /tasks/cancel", request).await["done"], 1);
    assert_eq!(w.status(&confirmed).await, Status::Cancelled);
}

async fn a_cancellation_finds_a_task_that_moves_to_a_status_that_it_has_read(w: &World) {
    let api = Api::new(w).await;
    let running = w.running(task("x")).await;
    let mut request = json!({ "filter": { "queue": "default" }, "as_of": w.now(), "time_limit": "0s" });
    loop {
        request["after"] = api.expect(200, "POST /tasks/cancel", request.clone()).await["next"].take();
        match request["after"].as_str() {
            Some(next) if next.starts_with("0+1 running") => w.retry(&running, HOUR).await,
            Some(_) => {}
            None => break,
        }
    }
    assert_eq!(w.status(&running.lease.task_id).await, Status::Cancelled);
    assert_eq!(w.stats().await.retries, 1);
}

on_all_stores! {
    dead_letters_are_matched_as_of_an_instant,
    tasks_are_matched_as_of_an_instant,
    a_doubtful_request_changes_nothing,
    a_task_that_fails_again_is_run_now_only_once,
    the_first_page_of_dead_letters_skips_queues_without_any,
    a_cancellation_leaves_out_tasks_that_got_the_status_later,
    a_cancellation_finds_a_task_that_moves_to_a_status_that_it_has_read,
}
