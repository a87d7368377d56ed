//! Routes that change one task, queue or schedule.

use dtq_tests::unknown_id;

use super::*;

#[dtq::task]
async fn web_approval(flow: &Flow) -> Result<u128, TaskError> {
    Ok(flow.signal(Signal::new("amount")).await)
}

async fn a_task_is_cancelled_in_the_name_of_the_visitor(w: &World) {
    let api = Api::new(w).await;
    let running = w.running(task("x")).await.lease.task_id;
    let waiting = w.enqueue(task("x")).await;
    for (id, status, outcome) in
        [(&running, 202, "requested"), (&waiting, 200, "cancelled"), (&waiting, 200, "already_finished")]
    {
        let reply = api.expect(status, &format!("POST /tasks/{id}/cancel"), json!({ "reason": "late" })).await;
        assert_eq!(reply["outcome"], outcome);
    }
    let entry = &api.get("/audit").await["items"][0];
    assert_eq!(json!([entry["actor"], entry["reason"]]), json!(["ann", "late"]));
    for action in ["cancel", "requeue", "signals/a"] {
        api.expect(404, &format!("POST /tasks/{}/{action}", unknown_id("default")), json!({})).await;
    }
}

async fn a_signal_reaches_its_workflow_with_every_digit(w: &World) {
    let api = Api::new(w).await;
    let worker = WorkerFixture::new(w).worker().await;
    let id = id_of(&api.expect(202, "POST /tasks", json!({ "task": "web_approval" })).await);
    let signal = format!("POST /tasks/{id}/signals/amount");
    let amount = u128::MAX.to_string();
    assert_eq!(api.send(&signal, &OPERATOR, &amount).await.status, 202);
    assert_eq!(api.send(&format!("GET /tasks/{id}/result?wait=20s"), &OPERATOR, "").await.text, amount);
    api.expect(409, &signal, json!(1)).await;
    worker.stop().await;
    let no_workflow = w.enqueue(task("web_number")).await;
    api.expect(409, &format!("POST /tasks/{no_workflow}/signals/amount"), json!(1)).await;
}

async fn a_queue_is_paused_and_limited(w: &World) {
    let api = Api::new(w).await;
    let id = w.enqueue(task("x")).await;
    assert_eq!(id_of(&api.get("/queues/default").await["next_ready"]), id);
    for (action, changed, claimed) in [("pause", true, 0), ("pause", false, 0), ("resume", true, 1)] {
        let reply = api.send(&format!("POST /queues/default/{action}"), &["role: operate"], "").await;
        assert_eq!(
            (reply.body, w.claim(1).await.len()),
            (json!({ "queue": "default", "paused": action == "pause", "changed": changed }), claimed)
        );
    }
    let patch = "PATCH /queues/default/limits";
    let limits = async |changes| {
        let it = api.expect(200, patch, changes).await;
        json!([
            it["max_depth"],
            it["concurrency"],
            it["rate"],
            it["tasks"][0]["concurrency_override"],
            it["tasks"][0]["rate"]
        ])
    };
    let all = json!({
        "max_depth": 9, "concurrency": 3, "rate": "5/s", "tasks": { "x": { "concurrency": 2, "rate": "1/m" } },
    });
    assert_eq!(limits(all).await, json!([9, 3, "5/s", 2, "1/m"]));
    let some = json!({ "max_depth": null, "rate": "none", "tasks": { "x": { "concurrency": "none", "rate": null } } });
    assert_eq!(limits(some).await, json!([null, 3, null, "none", null]));
    api.refuses(patch, json!({ "tasks": { "x": { "rate": 5 } } }), "/tasks/x/rate", "100/m").await;
}

#[dtq::task(idempotency_key = "{number}")]
async fn keyed_for_a_schedule(number: u8) {
    let _ = number;
}

async fn a_schedule_is_added_changed_run_and_removed(w: &World) {
    let api = Api::new(w).await;
    let add = "POST /schedules";
    let nightly = |cron| json!({ "name": "a.b:c", "task": "x", "cron": cron, "overlap": "skip" });
    api.refuses(add, nightly("61 2 * * *"), "/cron", "61").await;
    api.refuses(add, json!({ "name": "a", "task": "x", "cron": "0 2 * * *", "tz": "Mars/Base" }), "/tz", "zone").await;
    let keyed = json!({ "name": "a", "task": "keyed_for_a_schedule", "payload": { "number": 1 }, "every": "1h" });
    api.refuses(add, keyed, "/task", "`idempotency_key`").await;
    let unique = json!({ "name": "a", "task": "web_order", "payload": { "shop": "3", "order": 17 }, "every": "1h" });
    let added = api.expect(200, add, unique).await;
    api.client.schedules().remove(&added["id"].as_str().unwrap().parse().unwrap()).await.unwrap();
    let moved =
        json!({ "name": "a", "task": "web_number", "payload": { "number": 7 }, "queue": "high", "every": "1h" });
    api.refuses(add, moved, "/queue", "a second schedule").await;
    assert_eq!(api.expect(200, add, nightly("30 2 * * *")).await["overlap"], "skip");
    api.expect(409, add, nightly("30 3 * * *")).await;
    let path = "/schedules/default:a.b:c";
    let hourly = json!({ "task": "web_number", "payload": { "number": 7 }, "group": "g", "every": "1h" });
    assert_eq!(api.expect(200, &format!("PUT {path}"), hourly).await["every_ms"], 3_600_000);
    assert_eq!(api.client.schedules().list().await.unwrap()[0].schedule.spec.new_task().group.as_deref(), Some("g"));
    let for_reader = api.send(&format!("GET {path}"), &["role: read"], "").await.body;
    assert_eq!(json!([for_reader["task"], for_reader["payload"]]), json!(["web_number", null]));
    assert_eq!(api.expect(200, &format!("POST {path}/pause"), json!({})).await["paused"], true);
    assert_eq!(api.expect(200, &format!("POST {path}/resume"), json!({})).await["paused"], false);
    api.expect(200, &format!("POST {path}/run"), json!({})).await;
    let run = w.claim_one().await;
    assert_eq!(run.payload, r#"{"number":7}"#);
    let range = json!({ "from": "2025-03-01", "to": "2025-03-02" });
    api.expect(409, &format!("POST {path}/backfill"), range).await;

    let daily = Recurrence::cron("@daily", "America/New_York").unwrap();
    let task = dtq::types::NewTask::new(dtq_tests::queue("default"), "unknown", "{}");
    let schedule = NewSchedule::from_task("a.b:c", daily, task).unwrap().period_argument(Some("day".into()));
    api.client.schedules().change(schedule).await.unwrap();
    let range = json!({ "from": "2025-03-01", "to": "2025-03-02", "again": true });
    let preview = api.expect(428, &format!("POST {path}/backfill"), range.clone()).await;
    assert_eq!(preview["periods"][1]["description"], "2025-03-02 00:00 -05:00 to 2025-03-03 00:00 -05:00");
    let mut confirmed = range;
    confirmed["confirmation"] = preview["confirmation"].clone();
    let other = json!({ "from": "2025-02-01", "to": "2025-03-02", "confirmation": preview["confirmation"] });
    api.refuses(&format!("POST {path}/backfill"), other, "/confirmation", "not for this request").await;
    for count in [2, 0] {
        let reply = api.expect(200, &format!("POST {path}/backfill"), confirmed.clone()).await;
        assert_eq!(reply["task_ids"].as_array().unwrap().len(), count);
    }
    assert_eq!(api.get(&format!("{path}/runs")).await["items"][0]["period"], preview["periods"][1]);
    assert_eq!(api.send(&format!("DELETE {path}?reason=over"), &OPERATOR, "").await.status, 200);
    assert_eq!(api.send(&format!("GET {path}"), &OPERATOR, "").await.status, 404);
    assert_eq!(api.get("/audit").await["items"][0]["reason"], "over");
}

async fn pages_of_schedules_continue_across_queues(w: &World) {
    let api = Api::new(w).await;
    let queues = [("a", 101), ("b", 99), ("c", 1)];
    let ids =
        Vec::from_iter(queues.iter().flat_map(|&(queue, count)| (0..count).map(move |n| format!("{queue}:{n:03}"))));
    for id in &ids {
        w.add(dtq_tests::every(60, id)).await;
    }
    let mut listed = Vec::new();
    for (query, next) in [("", json!("a:099")), ("?after=a:099", json!("b:098")), ("?after=b:098", json!(null))] {
        let page = api.get(&format!("/schedules{query}")).await;
        assert_eq!(page["next"], next);
        listed.extend(page["items"].as_array().unwrap().iter().map(|item| item["id"].as_str().unwrap().to_owned()));
    }
    assert_eq!(listed, ids);
}

on_all_stores! {
    pages_of_schedules_continue_across_queues,
    a_task_is_cancelled_in_the_name_of_the_visitor,
    a_signal_reaches_its_workflow_with_every_digit,
    a_queue_is_paused_and_limited,
    a_schedule_is_added_changed_run_and_removed,
}
