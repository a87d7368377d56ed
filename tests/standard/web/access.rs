//! What one visitor can learn about the tasks of others, and do to them.

use std::time::Duration;

use dtq::EnqueueError;
use dtq::store::Report;
use dtq::types::Fraction;
use dtq_tests::{LEASE, eventually, unknown_id};
use tokio::net::TcpStream;

use super::*;

#[dtq::task(queue = "web-access", unique = "{user}")]
async fn web_address(user: String, address: String) -> String {
    format!("{user} {address}")
}

#[dtq::task(queue = "web-access", idempotency_key = "{email}")]
async fn web_reset(email: String) -> String {
    email
}

const SHOP: &str = "submit as shop";
const MALLORY: &str = "submit as mallory";

impl Api {
    async fn send_as(&self, visitor: &str, request: &str, body: &Value) -> http::Response {
        self.send(request, &[&format!("role: {visitor}"), OPERATOR[1]], &body.to_string()).await
    }

    /// Enqueues a task that must be new.
    async fn submit(&self, visitor: &str, task: &Value) -> TaskId {
        let response = self.send_as(visitor, "POST /tasks", task).await;
        assert_eq!(response.status, 202, "{visitor}: {task}: {response:?}");
        id_of(&response.body)
    }

    async fn status_as(&self, visitor: &str, request: &str) -> u16 {
        self.send_as(visitor, request, &Value::Null).await.status
    }

    /// Opens an event stream, which holds a permit.
    async fn open_stream(&self, visitor: &str) -> TcpStream {
        let headers = [&format!("role: {visitor}"), "Accept: text/event-stream"];
        let mut stream = http::begin(&self.address, "GET /dtq/api/v1/events", &headers, "").await;
        http::read_until(&mut stream, "200 OK").await;
        stream
    }
}

/// Asserts that no route of the document distinguishes a task from one that does not exist.
async fn assert_hidden(api: &Api, visitor: &str, id: &TaskId) {
    let mut routes: Vec<_> = routes::documented(api).await.into_iter().map(|(route, _)| route).collect();
    routes.retain(|route| route.contains("/tasks/{id}"));
    routes.extend(["GET /tasks/{id}?wait=50s".into(), "GET /tasks/{id}/result?wait=50s".into()]);
    for route in routes {
        let request = |id: &TaskId| route.replace("{id}", &id.to_string()).replace("{name}", "a");
        let existing = api.send_as(visitor, &request(id), &Value::Null).await;
        let missing = api.send_as(visitor, &request(&unknown_id("default")), &Value::Null).await;
        assert!([403, 404].contains(&existing.status), "{route} as {visitor}: {existing:?}");
        assert_eq!(existing.text, missing.text, "{route} as {visitor}");
    }
}

async fn a_submitter_sees_only_its_own_tasks(w: &World) {
    let api = Api::new(w).await;
    let own = api.submit(SHOP, &json!({ "task": "x", "payload": { "card": 17 } })).await;
    let of_program = w.enqueue(task("x")).await;
    let of_operator = api.submit("operate as shop", &json!({ "task": "x" })).await;

    // Another server shares nothing with the first one but the store.
    let api = Api::new(w).await;
    assert_hidden(&api, MALLORY, &own).await;
    assert_hidden(&api, SHOP, &of_program).await;
    assert_hidden(&api, SHOP, &of_operator).await;
    assert_eq!(api.send_as(SHOP, &format!("GET /tasks/{own}"), &Value::Null).await.body["payload"]["card"], 17);
    assert_eq!(api.status_as(SHOP, &format!("GET /tasks/{own}/result?wait=10ms")).await, 202);
    assert_eq!(api.status_as(SHOP, &format!("POST /tasks/{own}/signals/a")).await, 202);

    // The record outlasts the token, and a later task takes the token over.
    let request = json!({ "task": "x", "queue": "high", "token": "t" });
    let finished = api.submit(SHOP, &request).await;
    w.succeed(&w.claim_one_of("high").await).await;
    w.advance(Duration::from_secs(600));
    api.submit(SHOP, &request).await;
    assert_eq!(api.status_as(SHOP, &format!("GET /tasks/{finished}/result")).await, 200);
    assert_hidden(&api, MALLORY, &finished).await;
}

async fn a_submitter_does_not_learn_the_names_of_workers(w: &World) {
    let api = Api::new(w).await;
    let id = api.submit(SHOP, &json!({ "task": "x" })).await;
    w.retry(&w.claim_one().await, Duration::ZERO).await;
    w.succeed(&w.claim_one().await).await;
    for (visitor, worker) in [(SHOP, Value::Null), ("read", json!("w1"))] {
        let record = api.send_as(visitor, &format!("GET /tasks/{id}"), &Value::Null).await.body;
        assert_eq!([&record["worker"], &record["attempts"][0]["worker"]], [&worker; 2], "{visitor}");
    }
}

async fn no_name_or_key_leads_into_the_namespace_of_another_submitter(w: &World) {
    let api = Api::new(w).await;
    let id = api.submit("submit as a:b", &json!({ "task": "x", "idempotency_key": "c" })).await;
    for visitor in ["submit as a", "submit as a%3Ab", "submit as a:b:c"] {
        assert_hidden(&api, visitor, &id).await;
        api.submit(visitor, &json!({ "task": "x", "idempotency_key": "b:c" })).await;
    }

    let stored_key = w.record(&id).await.idempotency_key.unwrap();
    let forged = json!({ "task": "x", "idempotency_key": stored_key });
    assert_eq!(api.send_as(MALLORY, "POST /tasks", &forged).await.status, 422);
    // A program that builds a key from its user's input must not hand the task to a submitter.
    let refused = web_reset::enqueue(stored_key).on(&api.client).await;
    assert!(matches!(refused, Err(EnqueueError::Invalid { option: "idempotency_key", .. })), "{refused:?}");
}

async fn keys_do_not_reach_the_tasks_of_other_callers(w: &World) {
    let api = Api::new(w).await;
    for field in ["token", "idempotency_key", "unique"] {
        let request = json!({ "task": "x", field: "order-17" });
        api.submit(MALLORY, &request).await;
        api.submit("operate", &request).await;
        let own = api.submit(SHOP, &request).await;
        assert_eq!(id_of(&api.send_as(SHOP, "POST /tasks", &request).await.body), own, "{field} still deduplicates");

        let batch = api
            .send_as("submit as eve", "POST /tasks/batch", &json!({ "tasks": [{ "task": "x", "unique": field }] }))
            .await;
        let id = id_of(&batch.body["items"][0]);
        assert_eq!(api.status_as("submit as eve", &format!("GET /tasks/{id}")).await, 200);
        assert_hidden(&api, SHOP, &id).await;
    }

    // The same holds for the unique keys that the server builds from templates.
    let change = |address| json!({ "task": "web_address", "payload": { "user": "ann", "address": address } });
    let of_program = web_address::enqueue("ann".into(), "home".into()).on(&api.client).await.unwrap().id().clone();
    let of_shop = api.submit(SHOP, &change("home")).await;
    api.submit(MALLORY, &change("elsewhere")).await;
    let address = async |id| api.get(&format!("/tasks/{id}")).await["payload"]["address"].clone();
    assert_eq!([address(&of_program).await, address(&of_shop).await], ["home", "home"]);

    assert_eq!(id_of(&api.send_as(SHOP, "POST /tasks", &change("office")).await.body), of_shop);
    assert_eq!(address(&of_shop).await, "office");
    assert_eq!(api.status_as(SHOP, &format!("GET /tasks/{of_shop}")).await, 200);
}

async fn a_submitter_is_restricted_to_task_names(w: &World) {
    let api = Api::new(w).await;
    let charge = json!({ "task": "charge" });
    let refund = json!({ "task": "refund" });
    let refused = api.send_as("submit charges", "POST /tasks", &refund).await;
    assert_eq!((refused.status, &refused.body["errors"][0]["pointer"]), (403, &json!("/task")));
    let refused = api.send_as("submit charges", "POST /tasks/batch", &json!({ "tasks": [charge, refund] })).await;
    assert_eq!((refused.status, &refused.body["errors"][0]["pointer"]), (403, &json!("/tasks/1/task")));
    assert_eq!(w.stats().await.queued, 0);

    let id = api.submit("submit charges", &charge).await;
    assert_eq!(api.status_as("submit charges", &format!("GET /tasks/{id}")).await, 200);
    assert_hidden(&api, "submit charges", &api.submit(SHOP, &refund).await).await;
}

async fn a_reader_learns_nothing_about_keys(w: &World) {
    let api = Api::new(w).await;
    let id = api.submit("operate", &json!({ "task": "x", "idempotency_key": "secret-1", "unique": "secret-2" })).await;
    let record = api.get(&format!("/tasks/{id}")).await;
    assert_eq!([&record["idempotency_key"], &record["unique_key"]], ["secret-1", "secret-2"]);

    let as_reader = async |path: &str| http::get(&api.address, &format!("/dtq{path}"), &["role: read"]).await;
    for path in [&format!("/api/v1/tasks/{id}"), "/api/v1/tasks", "/api/v1/events", &format!("/task?id={id}"), "/tasks"]
    {
        let response = as_reader(path).await;
        assert!(response.status == 200 && !response.text.contains("secret"), "{path}: {response:?}");
    }
    for probe in ["/api/v1/tasks?idempotency_key=", "/search?q=", "/search?q=idempotency_key:", "/tasks?filter="] {
        let hit = as_reader(&format!("{probe}secret-1")).await;
        let miss = as_reader(&format!("{probe}secret-9")).await;
        let location = |response: &http::Response| {
            response
                .head
                .lines()
                .find(|line| line.starts_with("location"))
                .map(|line| line.replace("secret-9", "secret-1"))
        };
        assert_eq!((hit.status, location(&hit)), (miss.status, location(&miss)), "{probe}");
        assert!(!hit.text.contains(id.to_string().rsplit(':').next().unwrap()), "{probe}: {hit:?}");
    }
}

async fn a_reader_does_not_see_the_filter_of_a_bulk_action(w: &World) {
    let api = Api::new(w).await;
    let single = w.enqueue(task("x")).await;
    w.enqueue_new(vec![task("x").payload(r#"{"card":"secret"}"#).build(); 2]).await;
    api.expect(200, "POST /tasks/cancel", json!({ "filter": { "queue": "default", "search": "secret" } })).await;
    api.expect(200, &format!("POST /tasks/{single}/cancel"), json!({})).await;
    assert!(api.get("/audit").await.to_string().contains("secret"));

    let audit = api.send_as("read", "GET /audit", &Value::Null).await.body;
    assert_eq!([&audit["items"][0]["target"], &audit["items"][1]["target"]], [&json!(single), &json!("tasks")]);
    assert!(!http::get(&api.address, "/dtq/activity", &["role: read"]).await.text.contains("secret"));
}

async fn no_visitor_takes_all_permits_for_waiting(w: &World) {
    let api = Api::new(w).await;
    let id = api.submit(SHOP, &json!({ "task": "x" })).await;
    let wait = format!("GET /tasks/{id}?wait=1ms");
    let mut streams = Vec::new();
    for _ in 0..32 {
        streams.push(api.open_stream("read as mallory").await);
    }
    let refused = api.send_as("read as mallory", &wait, &Value::Null).await;
    assert_eq!((refused.status, refused.head.contains("retry-after: 5")), (503, true), "{refused:?}");
    assert_eq!(api.status_as("read as mallory", "GET /events").await, 200);
    assert_eq!(api.status_as("read as ann", &wait).await, 200);

    // Several readers exhaust only the permits of their role.
    for _ in 0..32 {
        streams.push(api.open_stream("read as eve").await);
    }
    assert_eq!(api.status_as("read as ann", &wait).await, 503);
    assert_eq!(api.status_as(SHOP, &wait).await, 200);
    assert_eq!(api.status_as("operate as mallory", &wait).await, 200);

    drop(streams);
    let is_released = || async { (api.status_as("read as mallory", &wait).await == 200).then_some(()) };
    eventually("the permits are released", is_released).await;
}

async fn a_submitter_cannot_evade_the_limits_of_its_tasks(w: &World) {
    let api = Api::new(w).await;
    for (role, request, status) in [
        ("submit charges", json!({ "task": "charge" }), 202),
        ("submit charges", json!({ "task": "charge", "queue": "other" }), 403),
        ("submit charges", json!({ "task": "charge", "priority": 9 }), 403),
        ("submit charges", json!({ "task": "charge", "max_attempts": u32::MAX }), 403),
        ("submit charges", json!({ "task": "charge", "ttl": "300d" }), 403),
        ("submit charges", json!({ "task": "charge", "at": "5000-01-01T00:00:00Z" }), 422),
        ("submit", json!({ "task": "web_number", "payload": { "number": 1 }, "group": "another tenant" }), 403),
    ] {
        let headers = [&format!("role: {role}"), "Content-Type: application/json"];
        assert_eq!(api.send("POST /tasks", &headers, &request.to_string()).await.status, status, "{request}");
    }
}

async fn a_submitter_is_restricted_to_its_groups(w: &World) {
    let api = Api::new(w).await;
    let hook = |customer: u64| json!({ "task": "web_hook", "payload": { "customer": customer, "tokens": [] } });
    for (request, body, pointer) in [
        ("POST /tasks", hook(70), "/group"),
        ("POST /tasks", json!({ "task": "x", "group": "8" }), "/group"),
        ("POST /tasks", json!({ "task": "x", "group": "7" }), "/group"),
        ("POST /tasks", json!({ "task": "web_count" }), "/group"),
        ("POST /tasks", json!({ "task": "x", "group": "7", "max_attempts": 9 }), "/max_attempts"),
        ("POST /tasks/batch", json!({ "tasks": [hook(7), hook(8)] }), "/tasks/1/group"),
    ] {
        let refused = api.send_as("submit for 7", request, &body).await;
        assert_eq!((refused.status, &refused.body["errors"][0]["pointer"]), (403, &json!(pointer)), "{body}");
    }
    assert_eq!(api.client.queues().await.unwrap(), []);
    api.submit("submit for 7", &hook(7)).await;
}

#[dtq::task]
async fn web_count(flow: &Flow) -> u32 {
    flow.signal(Signal::new("count")).await
}

async fn no_visitor_finds_a_value_in_a_decode_error(w: &World) {
    let api = Api::new(w).await;
    let workflow = api.submit(SHOP, &json!({ "task": "web_count" })).await;
    for value in [json!("t0ps3cret"), json!(7)] {
        api.expect(202, &format!("POST /tasks/{workflow}/signals/count"), value).await;
    }
    let undecodable = w.enqueue(task("web_number").payload(r#"{"number":"t0ps3cret"}"#)).await;
    crate::sample_workflows::run_until(w, &workflow, "succeeded").await;
    crate::sample_workflows::run_until(w, &undecodable, "delayed").await;

    for (visitor, id) in [(SHOP, workflow), ("read", undecodable)] {
        let text = api.send_as(visitor, &format!("GET /tasks/{id}"), &Value::Null).await.text;
        assert!(text.contains("invalid type: string, expected u") && !text.contains("t0ps3cret"), "{text}");
    }
}

/// Returns the names of the fields whose values are missing from `shown`.
fn hidden_fields(name: &str, full: &Value, shown: &Value) -> BTreeSet<String> {
    match (full, shown) {
        (Value::Object(full), Value::Object(shown)) => {
            full.iter().flat_map(|(name, value)| hidden_fields(name, value, &shown[name])).collect()
        }
        (Value::Array(full), Value::Array(shown)) if !shown.is_empty() => {
            full.iter().zip(shown).flat_map(|(full, shown)| hidden_fields(name, full, shown)).collect()
        }
        (_, Value::Null | Value::Array(_)) if full != shown => BTreeSet::from([name.to_owned()]),
        _ => BTreeSet::new(),
    }
}

/// This fails for a new field until it is either listed for a role, or named here.
async fn each_role_lacks_exactly_the_fields_that_are_not_listed(w: &World) {
    let api = Api::new(w).await;
    let id = api.submit(SHOP, &json!({ "task": "x", "unique": "a" })).await;
    let attempt = w.claim_one().await;
    let report = Report {
        lease: attempt.lease.clone(),
        progress: Some((Fraction::new(0.5), "t0ps3cret".into())),
        lines: vec!["t0ps3cret".into()],
        offset: 0,
        continues_log: false,
        checkpoint: Some("1".into()),
    };
    w.store().report(vec![report]).await.unwrap();
    w.fail(&w.running(task("y")).await).await;
    w.enqueue(task("z")).await;
    api.client.queue("default").pause("a test").await.unwrap();
    let group = api.client.queue("default").group("7");
    group.pause("a test").await.unwrap();
    let limits = LimitChanges::new().concurrency(1).no_rate().task_concurrency("z", 2).no_task_rate("z");
    group.set_limits(limits, "a test").await.unwrap();
    let hourly = Recurrence::every(Duration::from_secs(3600)).unwrap();
    api.client.schedules().add(NewSchedule::new("hourly", hourly, &web_number::enqueue(7)).unwrap()).await.unwrap();

    let of_reader = ["address", "checkpoint", "idempotency_key", "log", "payload", "progress", "unique_key"];
    for (role, expected) in [("read", &of_reader[..]), ("submit", &["worker"])] {
        let mut hidden = BTreeSet::new();
        for (route, roles) in routes::documented(&api).await {
            // events.rs checks the stream of a task.
            if route.starts_with("GET") && !route.ends_with("/watch") && roles.contains(&json!(role)) {
                let request =
                    route.replace("{id}", &id.to_string()).replace("{queue}", "default").replace(['{', '}'], "");
                let full = api.send_as("operate", &request, &Value::Null).await;
                let shown = api.send_as(role, &request, &Value::Null).await;
                assert_eq!(shown.status, full.status, "{request} as {role}");
                hidden.extend(hidden_fields(&request, &full.body, &shown.body));
            }
        }
        assert_eq!(Vec::from_iter(hidden), expected, "{role}");
    }
    for (role, sees) in [("role: operate", true), ("role: read", false)] {
        let page = http::get(&api.address, &format!("/dtq/task?id={id}"), &[role]).await;
        assert_eq!((page.status, page.text.contains("t0ps3cret")), (200, sees), "{role}");
    }
}

/// Asserts that an operator finds a text in a task, and its submitter does not.
async fn assert_withheld(api: &Api, id: &TaskId, text: &str) {
    assert!(api.get(&format!("/tasks/{id}")).await.to_string().contains(text));
    for (request, status) in [(format!("GET /tasks/{id}"), 200), (format!("GET /tasks/{id}/result"), 409)] {
        let response = api.send_as(SHOP, &request, &Value::Null).await;
        assert!(response.status == status && !response.text.contains(text), "{request}: {response:?}");
    }
}

async fn a_submitter_does_not_learn_which_worker_died(w: &World) {
    let api = Api::new(w).await;
    let id = api.submit(SHOP, &json!({ "task": "x" })).await;
    w.claim_one().await;
    w.advance(2 * LEASE);
    w.fail(&w.sweep(1).await[0]).await;
    assert_withheld(&api, &id, "w1").await;
}

#[dtq::task]
async fn web_later(flow: &Flow) -> Result<u64, TaskError> {
    let step = flow.run(web_number::enqueue(1).delay(Duration::from_secs(3600)));
    step.await.map_err(|error| format!("no number ({})", error.message).into())
}

async fn a_submitter_does_not_see_the_reason_for_a_cancellation(w: &World) {
    use crate::sample_workflows::run_until;

    let api = Api::new(w).await;
    let id = api.submit(SHOP, &json!({ "task": "x" })).await;
    api.client.cancel(&id, "fraud").await.unwrap();
    assert_withheld(&api, &id, "fraud").await;

    for (target, status) in [("/id", "cancelled"), ("/history/events/0/task_id", "dead_lettered")] {
        let id = api.submit(SHOP, &json!({ "task": "web_later" })).await;
        run_until(w, &id, "waiting").await;
        let record = api.get(&format!("/tasks/{id}")).await;
        let target: TaskId = record.pointer(target).unwrap().as_str().unwrap().parse().unwrap();
        api.client.cancel(&target, "fraud").await.unwrap();
        run_until(w, &id, status).await;
        assert_withheld(&api, &id, "fraud").await;
    }
}

on_all_stores!(
    each_role_lacks_exactly_the_fields_that_are_not_listed,
    a_submitter_does_not_learn_which_worker_died,
    a_submitter_does_not_see_the_reason_for_a_cancellation,
    a_submitter_is_restricted_to_its_groups,
    no_visitor_finds_a_value_in_a_decode_error,
    a_submitter_sees_only_its_own_tasks,
    a_submitter_does_not_learn_the_names_of_workers,
    no_name_or_key_leads_into_the_namespace_of_another_submitter,
    keys_do_not_reach_the_tasks_of_other_callers,
    a_submitter_is_restricted_to_task_names,
    a_reader_learns_nothing_about_keys,
    a_reader_does_not_see_the_filter_of_a_bulk_action,
    no_visitor_takes_all_permits_for_waiting,
    a_submitter_cannot_evade_the_limits_of_its_tasks,
);
