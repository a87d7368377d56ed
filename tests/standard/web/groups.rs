//! Routes that pause, limit and list the groups of a queue.

use super::*;

const PAUSE: &str = "POST /queues/default/groups/pause";
const RESUME: &str = "POST /queues/default/groups/resume";
const LIMITS: &str = "PATCH /queues/default/groups/limits";

async fn one_group_is_paused_and_resumed(w: &World) {
    let api = Api::new(w).await;
    w.enqueue_many(2, || task("x").group("acme/eu")).await;
    w.enqueue(task("x").group("other")).await;
    api.refuses(PAUSE, json!({ "group": "" }), "/group", "empty").await;
    api.expect(422, PAUSE, json!({})).await;

    let request = json!({ "group": "acme/eu", "reason": "down" });
    assert_eq!(
        api.expect(200, PAUSE, request.clone()).await,
        json!({ "queue": "default", "group": "acme/eu", "paused": true, "changed": true, "queued": 2 })
    );
    assert_eq!(w.claim(9).await.len(), 1);
    let queue = api.get("/queues/default").await;
    let pause = &queue["limits"]["paused_groups"][0]["paused"];
    assert_eq!([&pause["actor"], &pause["reason"]], ["ann", "down"]);
    let metrics = http::get(&api.address, "/dtq/metrics/fleet", &OPERATOR).await.text;
    assert!(metrics.contains(r#"dtq_queue_paused_groups{queue="default"} 1"#), "{metrics}");
    assert!(metrics.contains(r#"dtq_queue_unpaused_tasks{queue="default"} 0"#), "{metrics}");

    api.expect(200, RESUME, request).await;
    assert_eq!(w.claim(9).await.len(), 2);
}

async fn the_limits_of_groups_are_set_listed_and_reset(w: &World) {
    let api = Api::new(w).await;
    let first = json!({ "group": "a/1", "concurrency": "none", "tasks": { "x": { "rate": "1/m" } } });
    let first = api.expect(200, LIMITS, first).await;
    assert_eq!([&first["concurrency"], &first["tasks"][0]["rate"]], ["none", "1/m"]);
    let second = api.expect(200, LIMITS, json!({ "group": "b", "concurrency": 3 })).await;
    api.refuses(LIMITS, json!({ "group": "b", "max_depth": 3 }), "/max_depth", "max_depth").await;

    let list = async |query: &str| api.get(&format!("/queues/default/groups/overrides?{query}")).await;
    assert_eq!(list("limit=1").await, json!({ "items": [first], "next": "a/1" }));
    assert_eq!(list("limit=1&after=a%2F1").await, json!({ "items": [second], "next": null }));
    assert_eq!(list("group=a%2F1").await["items"], json!([first]));

    api.expect(200, LIMITS, json!({ "group": "a/1", "reset": true })).await;
    assert_eq!(list("limit=9").await["items"], json!([second]));
}

async fn a_group_needs_no_more_slots_than_its_override_allows(w: &World) {
    let api = Api::new(w).await;
    w.enqueue_new(vec![task("x").group("7").build(); 300]).await;
    let slots = async || api.get("/queues/default/scale").await["desired_slots"].clone();
    assert_eq!(slots().await, 10);
    for (route, request, expected) in [
        (LIMITS, json!({ "group": "7", "concurrency": 4 }), 4),
        (LIMITS, json!({ "group": "7", "rate": "2/s" }), 2),
        (PAUSE, json!({ "group": "7" }), 0),
    ] {
        api.expect(200, route, request).await;
        assert_eq!(slots().await, expected);
    }
}

async fn actions_reject_a_group_in_the_query(w: &World) {
    let api = Api::new(w).await;
    let id = w.enqueue(task("x").group("other")).await;
    for (route, body) in [
        ("POST /queues/default/pause", json!({})),
        ("PATCH /queues/default/limits", json!({ "concurrency": 0 })),
        (&format!("POST /tasks/{id}/cancel"), json!({})),
    ] {
        let problem = api.expect(422, &format!("{route}?group=7"), body).await;
        assert!(problem["detail"].as_str().unwrap().contains("unknown query parameter"), "{problem}");
    }
    assert_eq!(w.claim(9).await.len(), 1);
}

on_all_stores! {
    one_group_is_paused_and_resumed,
    the_limits_of_groups_are_set_listed_and_reset,
    a_group_needs_no_more_slots_than_its_override_allows,
    actions_reject_a_group_in_the_query,
}
