//! The HTTP API in an axum application, on all stores.

mod access;
mod actions;
mod bulk;
mod enqueue;
mod events;
mod fuzz;
mod groups;
mod repeated_calls;
mod requeue;
mod routes;
mod secrets;
mod workflows;

use std::collections::BTreeSet;

use axum::Router;
use axum::extract::State;
use dtq::prelude::*;
use dtq::types::Status;
use dtq::types::limits::LimitChanges;
use dtq::web::{Access, Role, Site};
use dtq::{NewSchedule, Recurrence};
use dtq_tests::{WorkerFixture, World, http, on_all_stores, task};
use serde_json::{Value, json};

/// Takes a number that JavaScript would change.
#[dtq::task(max_attempts = 1)]
async fn web_number(number: u64) -> Result<u64, TaskError> {
    if number == 0 { Err("zero is no number".into()) } else { Ok(number) }
}

/// Starts an application with its own state, in which the header `role` stands for a login. Returns its address.
async fn application(client: &Client) -> String {
    let role = |request: &axum::http::request::Parts| match request.headers.get("role")?.to_str().ok()? {
        "read" => Some(Access::new("ann", Role::Read)),
        "submit" => Some(Access::new("shop", Role::Submit)),
        "operate" => Some(Access::new("ann", Role::Operate)),
        "submit charges" => Some(Access::submit_only("shop", ["charge"])),
        "submit for 7" => Some(Access::new("shop", Role::Submit).in_groups(["7"])),
        other => other.split_once(" as ").and_then(|(role, name)| Some(Access::new(name, role.parse().ok()?))),
    };
    let site = Site::new(client.clone(), role).router();
    let open = http::public_router(client.clone());
    let app = Router::new().nest("/dtq", site).nest("/{tenant}/open", open);
    let app = app.route("/own", axum::routing::get(async |State(name): State<&'static str>| name)).with_state("shop");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { axum::serve(listener, app).await });
    address
}

async fn read(address: &str, path: &str) -> Value {
    let response = http::get(address, &format!("/dtq/api/v1{path}"), &["role: operate"]).await;
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response.body
}

/// The headers of an operator who sends JSON.
const OPERATOR: [&str; 2] = ["role: operate", "Content-Type: application/json"];

/// An application, and an operator of it.
struct Api {
    address: String,
    client: Client,
}

impl Api {
    async fn new(w: &World) -> Self {
        Self::of(Client::with_store(w.store())).await
    }

    async fn of(client: Client) -> Self {
        Self { address: application(&client).await, client }
    }

    /// Sends a request such as `POST /tasks`.
    async fn send(&self, request: &str, headers: &[&str], body: &str) -> http::Response {
        http::send(&self.address, &request.replacen(' ', " /dtq/api/v1", 1), headers, body).await
    }

    /// Sends a request, checks the status, and returns the body.
    async fn expect(&self, status: u16, request: &str, body: Value) -> Value {
        let response = self.send(request, &OPERATOR, &body.to_string()).await;
        assert_eq!(response.status, status, "{request} {body}: {response:?}");
        response.body
    }

    /// Checks that a request is refused because of one field.
    async fn refuses(&self, request: &str, body: Value, pointer: &str, words: &str) {
        let problem = self.expect(422, request, body).await;
        assert_eq!(problem["errors"][0]["pointer"], pointer, "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains(words), "{words}: {problem}");
    }

    async fn get(&self, path: &str) -> Value {
        read(&self.address, path).await
    }
}

fn id_of(object: &Value) -> TaskId {
    object["id"].as_str().unwrap().parse().unwrap()
}

async fn the_state_of_the_store_is_shown(w: &World) {
    let fixture = WorkerFixture::new(w);
    let address = application(&fixture.client).await;
    assert_eq!(read(&address, "/tasks").await["items"], json!([]));
    let worker = fixture.worker().await;
    let good = web_number::enqueue(9_007_199_254_740_993).on(&fixture.client).await.unwrap();
    let bad = web_number::enqueue(0).on(&fixture.client).await.unwrap();
    fixture.reaches(&good, Status::Succeeded).await;
    fixture.reaches(&bad, Status::DeadLettered).await;
    fixture.client.queue("default").set_limits(LimitChanges::new().depth(100), "a test").await.unwrap();
    w.enqueue(task("other").queue("high")).await;

    let queue = read(&address, "/queues/default").await;
    assert_eq!((&queue["succeeded"], &queue["limits"]["max_depth"]), (&json!(1), &json!(100)));
    assert_eq!(read(&address, "/queues").await["items"].as_array().unwrap().len(), 2);
    let status = read(&address, "/status").await;
    assert_eq!(status["workers"][0]["id"], read(&address, "/workers").await["items"][0]["id"]);
    let letters = read(&address, "/dead-letters?error_kind=error&finished_since=1h&error_contains=zero").await;
    assert_eq!(letters["items"][0]["id"], bad.id().to_string());
    assert_eq!(read(&address, "/audit").await["items"][0]["reason"], "a test");
    assert_eq!(read(&address, "/schedules").await["items"], json!([]));
    assert_eq!(read(&address, "/doctor").await["items"][0]["level"], "ok");
    let events = read(&address, "/events?queue=default").await;
    let kinds: Vec<_> =
        events["items"].as_array().unwrap().iter().map(|event| event["kind"].as_str().unwrap()).collect();
    assert!(kinds.contains(&"TASK_SUCCEEDED"), "{kinds:?}");
    let rest = read(&address, &format!("/events?after={}", events["next"].as_str().unwrap())).await;
    assert!(!rest["items"].as_array().unwrap().contains(&events["items"][0]), "{rest}");

    let record = read(&address, &format!("/tasks/{}", good.id())).await;
    assert_eq!(record["payload"], json!({ "number": 9_007_199_254_740_993_u64 }));
    worker.stop().await;
}

async fn pages_show_each_task_once(w: &World) {
    let fixture = WorkerFixture::new(w);
    let address = application(&fixture.client).await;
    let mut ids = BTreeSet::new();
    for queue in ["a", "b", "c"] {
        ids.extend(w.enqueue_many(5, || task("x").queue(queue)).await.iter().map(ToString::to_string));
    }
    let mut found = Vec::new();
    let mut next = String::new();
    loop {
        let page = read(&address, &format!("/tasks?limit=2&status=queued,delayed{next}")).await;
        let items = page["items"].as_array().unwrap();
        assert!(items.len() <= 2);
        found.extend(items.iter().map(|item| item["id"].as_str().unwrap().to_owned()));
        let Some(after) = page["next"].as_str() else { break };
        next = format!("&after={}", after.replace(' ', "%20"));
    }
    assert_eq!((found.len(), found.into_iter().collect()), (15, ids));
    let one = read(&address, "/tasks?queue=b&newest_first=true&enqueued_since=1h").await;
    assert_eq!(one["items"].as_array().unwrap().len(), 5);
}

async fn errors_name_the_parameter_and_the_remedy(w: &World) {
    let fixture = WorkerFixture::new(w);
    let address = application(&fixture.client).await;
    w.enqueue(task("x")).await;
    for (path, status, words) in [
        ("/tasks?limit=0", 422, "limit: expected a number from 1 to 500"),
        ("/tasks?limit=many", 422, "limit"),
        ("/tasks?sort=age", 422, "unknown field `sort`"),
        ("/tasks?status=done", 422, "status: "),
        ("/tasks?queue=a%20b", 422, "queue: "),
        ("/tasks?after=17", 422, "that the previous page returned"),
        ("/tasks?after=queued%20default%2017", 422, "after: "),
        ("/dead-letters?after=dead_lettered%20default%20x", 422, "after: "),
        ("/events?after=x", 422, "after: "),
        ("/tasks?enqueued_since=soon", 422, "enqueued_since: write a time"),
        ("/dead-letters?error_kind=bad", 422, "error_kind: "),
        ("/dead-letters?finished_before=10", 422, "finished_before: write a time"),
        ("/tasks/17", 422, "\"17\" is not a task id"),
        ("/tasks/default:5-1796025140123-7", 404, "its retention period has ended"),
        ("/tasks/default:5-1796025140123-7?wait=soon", 422, "wait: "),
        ("/queues/none", 404, "no task has ever been enqueued in queue none"),
    ] {
        let response = http::get(&address, &format!("/dtq/api/v1{path}"), &["role: operate"]).await;
        assert_eq!(response.status, status, "{path}: {response:?}");
        assert!(response.head.contains("content-type: application/problem+json"), "{path}: {response:?}");
        assert!(response.body["detail"].as_str().unwrap().contains(words), "{path}: {response:?}");
    }
}

async fn a_role_permits_what_it_says(w: &World) {
    let fixture = WorkerFixture::new(w);
    let address = application(&fixture.client).await;
    let worker = fixture.worker().await;
    let good = web_number::enqueue(7).on(&fixture.client).await.unwrap();
    let bad = web_number::enqueue(0).on(&fixture.client).await.unwrap();
    fixture.reaches(&good, Status::Succeeded).await;
    fixture.reaches(&bad, Status::DeadLettered).await;
    worker.stop().await;
    let waits = w.enqueue(task("x")).await;
    let task = format!("/tasks/{}", good.id());
    let result = format!("/tasks/{}/result", good.id());
    for (path, [none, read, submit, operate]) in [
        ("/tasks?search=7", [401, 403, 403, 200]),
        ("/tasks?idempotency_key=7", [401, 403, 403, 200]),
        (&task, [401, 200, 404, 200]),
        (&result, [401, 403, 404, 200]),
        (&format!("/tasks/{}/result", bad.id()), [401, 403, 404, 409]),
        (&format!("/tasks/{waits}/result?wait=10ms"), [401, 403, 404, 202]),
    ] {
        for (role, status) in [("none", none), ("read", read), ("submit", submit), ("operate", operate)] {
            let response = http::get(&address, &format!("/dtq/api/v1{path}"), &[&format!("role: {role}")]).await;
            assert_eq!(response.status, status, "{path} as {role}: {response:?}");
            assert_eq!(response.head.contains("www-authenticate: bearer"), status == 401);
        }
    }
    let payload = async |path: &str, role: &str| http::get(&address, path, &[role]).await.body["payload"].clone();
    assert_eq!(payload(&format!("/dtq/api/v1{task}"), "role: operate").await, json!({ "number": 7 }));
    assert_eq!(payload(&format!("/dtq/api/v1{task}"), "role: read").await, Value::Null);
    let store = async |role: &str| http::get(&address, "/dtq/api/v1/status", &[role]).await.body["store"].clone();
    assert_eq!(store("role: read").await["address"], Value::Null);
    assert!(store("role: operate").await["address"].is_string());
    // This router lets everybody read.
    assert_eq!(payload(&format!("/acme/open/api/v1{task}"), "role: operate").await, Value::Null);
    let hourly = Recurrence::every(std::time::Duration::from_secs(3600)).unwrap();
    fixture.client.schedules().add(NewSchedule::new("hourly", hourly, &web_number::enqueue(7)).unwrap()).await.unwrap();
    let schedules = http::get(&address, "/acme/open/api/v1/schedules", &[]).await.body;
    assert_eq!(
        (&schedules["items"][0]["task"], &schedules["items"][0]["payload"]),
        (&json!("web_number"), &Value::Null)
    );
    assert_eq!(http::get(&address, "/acme/open/readyz", &[]).await.status, 200);
}

on_all_stores!(
    the_state_of_the_store_is_shown,
    pages_show_each_task_once,
    errors_name_the_parameter_and_the_remedy,
    a_role_permits_what_it_says,
);
