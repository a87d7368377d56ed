//! Sends hostile bodies to every route that takes one, and checks that each spoils only itself.
//!
//! - No response is a server error, and no handler panics.
//! - A request that is refused changes nothing in the store.
//! - After the requests that are accepted, all listings, all pages and a worker still work.
//!
//! Each case has its own seed and an empty store. To run more of them:
//!
//! ```sh
//! DTQ_TEST_SEED=100 DTQ_TEST_CASES=500 cargo test-standard --test standard web::fuzz
//! ```

mod bodies;

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use dtq_tests::{all_pages, cases, claim_request, first_seed, with};
use futures_util::FutureExt;
use tower::ServiceExt;

use self::bodies::Mutator;
use super::*;
use crate::sample_workflows::order_with_unreadable_signal;

/// How many requests a case sends.
const REQUESTS: usize = 120;

#[dtq::task(max_attempts = 1)]
async fn fuzz_echo(number: u64, text: String, any: Value, token: Option<Secret<String>>) -> Value {
    json!([number, text, any, token.is_some()])
}

#[dtq::task]
async fn fuzz_canary() {}

/// Returns each route that takes a body, with valid bodies. A name in braces stands for a part of the [`Scene`].
fn valid_requests(now: &str) -> Vec<(&'static str, Value)> {
    let payload = json!({ "number": 1, "text": "a", "any": { "list": [1, "b"] }, "token": "t" });
    let call = json!({
        "task": "fuzz_echo", "payload": payload, "queue": "default", "priority": 5, "max_attempts": 2, "ttl": "1h",
        "group": "g", "meta": { "request": "r" },
    });
    let call_with = |fields: Value| {
        let mut call = call.clone();
        call.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        call
    };
    let scheduled = |fields: Value| {
        let mut call = call_with(fields);
        call["payload"]["token"] = Value::Null;
        call
    };
    let hook = json!({ "task": "web_hook", "payload": { "customer": 7, "tokens": [{ "value": "t" }] } });
    let unknown =
        json!({ "task": "x", "payload": { "a": 1 }, "unique": "u", "unique_mode": "until_finished", "at": now });
    let reason = json!({ "reason": "r" });
    let bulk =
        |filter: Value| json!({ "filter": filter, "reason": "r", "as_of": now, "time_limit": "1s", "after": null });
    let of_tasks = |status| {
        bulk(json!({ "queue": ["default", "targets"], "status": [status], "search": "a", "enqueued_since": "1h" }))
    };
    let of_dead_letters =
        bulk(json!({ "queue": "targets", "task": "fuzz_echo", "error_kind": "error", "finished_before": now }));
    let limits = json!({
        "max_depth": 500, "concurrency": 4, "rate": "100/m",
        "tasks": { "fuzz_echo": { "concurrency": 2, "rate": "9/s" } },
    });
    vec![
        ("POST /tasks", call_with(json!({ "delay": "1s" }))),
        ("POST /tasks", call_with(json!({ "idempotency_key": "k", "unique": "u", "token": "t" }))),
        ("POST /tasks", call.clone()),
        ("POST /tasks", hook.clone()),
        ("POST /tasks", unknown.clone()),
        ("POST /tasks/batch", json!({ "tasks": [call, hook, unknown] })),
        ("POST /tasks/{workflow}/signals/{name}", json!("ann")),
        ("POST /tasks/{workflow}/signals/{name}", json!({ "by": ["ann", 1] })),
        ("POST /tasks/{delayed}/cancel", json!({ "reason": "r", "force": true })),
        ("POST /tasks/{delayed}/change", json!({ "priority": 2, "delay": "1h", "max_attempts": 3, "reason": "r" })),
        ("POST /tasks/change", json!({ "filter": of_tasks("delayed")["filter"], "priority": 2, "at": now })),
        ("POST /tasks/{delayed}/run-now", reason.clone()),
        (
            "POST /tasks/{dead}/requeue",
            json!({ "payload": payload, "restart": true, "cancel": false, "skip_failed": false, "reason": "r" }),
        ),
        ("POST /tasks/{dead}/requeue", json!({ "force": true })),
        ("POST /tasks/{workflow}/drop-signals", reason.clone()),
        ("POST /tasks/{dead}/discard", reason.clone()),
        ("POST /tasks/{dead}/purge", reason.clone()),
        ("POST /tasks/cancel", of_tasks("delayed")),
        ("POST /tasks/run-now", of_tasks("delayed")),
        ("POST /tasks/requeue", of_tasks("dead_lettered")),
        ("POST /dead-letters/requeue", of_dead_letters.clone()),
        ("POST /dead-letters/discard", of_dead_letters.clone()),
        ("POST /dead-letters/purge", of_dead_letters),
        ("POST /queues/{queue}/purge", json!({ "task": "x", "as_of": now })),
        ("POST /queues/{queue}/pause", reason.clone()),
        ("POST /queues/{queue}/resume", reason.clone()),
        ("PATCH /queues/{queue}/limits", limits),
        ("POST /queues/{queue}/groups/pause", json!({ "group": "g", "reason": "r" })),
        ("POST /queues/{queue}/groups/resume", json!({ "group": "g", "reason": "r" })),
        (
            "PATCH /queues/{queue}/groups/limits",
            json!({ "group": "g", "concurrency": 4, "reset": true, "tasks": { "fuzz_echo": { "rate": "9/s" } } }),
        ),
        ("POST /schedules", scheduled(json!({ "name": "n", "cron": "30 2 * * *", "tz": "UTC", "missed": "skip" }))),
        ("POST /schedules/{schedule}/backfill", json!({ "from": "2h", "to": "0s", "again": true })),
        ("PUT /schedules/{schedule}", scheduled(json!({ "every": "12h", "overlap": "allow" }))),
        ("POST /schedules/{schedule}/pause", reason.clone()),
        ("POST /schedules/{schedule}/resume", reason.clone()),
        ("POST /schedules/{schedule}/run", reason),
    ]
}

/// Returns the forms of the dashboard, like [`valid_requests`].
fn valid_forms(now: &str) -> Vec<(&'static str, Value)> {
    let payload = r#"{"number":1,"text":"a","any":[1]}"#;
    vec![
        ("POST /act", json!({ "action": "pause", "queue": "default", "reason": "r", "back": "queue?name=default" })),
        ("POST /act", json!({ "action": "limit-group", "queue": "default", "group": "g", "rate": "9/s" })),
        (
            "POST /act",
            json!({ "action": "limits", "queue": "default", "concurrency": "4", "rate": "9/s", "depth": "500" }),
        ),
        (
            "POST /act",
            json!({ "action": "change-schedule", "schedule": "{schedule}", "when": "30 2 * * *", "zone": "UTC" }),
        ),
        ("POST /act", json!({ "action": "change-schedule", "schedule": "{schedule}", "when": "12h" })),
        ("POST /act", json!({ "action": "requeue-changed", "id": "{dead}", "payload": payload })),
        ("POST /act", json!({ "action": "signal", "id": "{workflow}", "signal": "note", "value": payload })),
        ("POST /act", json!({ "action": "cancel", "id": "{delayed}" })),
        (
            "POST /bulk",
            json!({ "action": "cancel", "filter": "queue:targets status:delayed", "as_of": now, "done": "1" }),
        ),
        ("POST /login", json!({ "key": "dtq_0", "back": "overview" })),
    ]
}

/// A store with something for each route to act on.
struct Scene<'w> {
    w: &'w World,
    router: Router,
    workflow: TaskId,
    delayed: TaskId,
    dead: TaskId,
}

impl<'w> Scene<'w> {
    async fn new(w: &'w World) -> Self {
        let hour = Duration::from_secs(3600);
        let hourly =
            NewSchedule::new("hourly", Recurrence::every(hour).unwrap(), &fuzz_period::enqueue(Period::EACH)).unwrap();
        w.client().schedules().add(hourly).await.unwrap();
        let workflow = order_with_unreadable_signal(w).await;
        let mut scene =
            Self { w, router: operator_router(w), delayed: workflow.clone(), dead: workflow.clone(), workflow };
        scene.replace_targets().await;
        scene
    }

    /// Creates a new delayed task and a new dead letter, because an action changes them permanently. No request limits
    /// their queue.
    async fn replace_targets(&mut self) {
        let echo = || task("fuzz_echo").queue("targets").payload(r#"{"number":0,"text":"a","any":null}"#);
        self.delayed = self.w.enqueue(echo().delay(Duration::from_secs(3600))).await;
        self.dead = self.w.enqueue(echo()).await;
        for delivery in self.w.drain(with!(claim_request(9), queue = self.dead.queue().clone())).await {
            self.w.fail(&delivery).await;
        }
    }

    fn fill_in(&self, text: &str) -> String {
        let ids = [("{workflow}", &self.workflow), ("{delayed}", &self.delayed), ("{dead}", &self.dead)];
        let text = ids.into_iter().fold(text.to_owned(), |text, (name, id)| text.replace(name, &id.to_string()));
        text.replace("{queue}", "default").replace("{schedule}", "default:hourly").replace("{name}", "approved")
    }

    /// Gives the request of a backfill the confirmation of its periods.
    async fn confirmed(&self, route: &str, request: &Value) -> Value {
        let mut request = request.clone();
        if let Some(path) = route.strip_prefix("POST ").filter(|path| path.ends_with("/backfill")) {
            let (_, text) =
                self.send("POST", &self.fill_in(&format!("/api/v1{path}")), request.to_string().into()).await;
            request["confirmation"] = text.parse::<Value>().unwrap()["confirmation"].take();
        }
        request
    }

    /// Returns the status and the body of the response.
    async fn send(&self, method: &str, path: &str, body: Vec<u8>) -> (u16, String) {
        let request = Request::builder().method(method).uri(path).header("content-type", "application/json");
        let response = self.router.clone().oneshot(request.body(Body::from(body)).unwrap()).await.unwrap();
        let status = response.status().as_u16();
        (status, String::from_utf8(to_bytes(response.into_body(), usize::MAX).await.unwrap().into()).unwrap())
    }

    async fn get(&self, path: &str) -> String {
        let (status, text) = self.send("GET", path, Vec::new()).await;
        assert_eq!(status, 200, "GET {path}: {text}");
        text
    }

    /// Describes everything that a request can change.
    async fn state(&self) -> String {
        let client = self.w.client();
        let queues = client.queues().await.unwrap();
        let mut state = format!("{queues:?} {}", self.w.events(&queues).await.len());
        for path in ["/queues", "/schedules", "/audit?limit=1", &format!("/tasks/{}", self.workflow)] {
            state += &self.get(&format!("/api/v1{path}")).await;
        }
        state + &format!("{:?}", self.w.get(&self.dead).await)
    }

    /// Sends a hostile form of a random request.
    async fn attack(&mut self, mutator: &mut Mutator, state: &mut String, sent: &mut Vec<String>) {
        let now = self.w.now();
        let (requests, forms) = (valid_requests(&now.to_string()), valid_forms(&now.as_millis().to_string()));
        let index = mutator.0.usize(..requests.len() + forms.len());
        let (route, prefix, body) = if let Some((route, valid)) = requests.get(index) {
            (*route, "/api/v1", mutator.json(&self.confirmed(route, valid).await))
        } else {
            let (route, valid) = &forms[index - requests.len()];
            (*route, "", mutator.form(&self.fill_in(&valid.to_string()).parse().unwrap()))
        };
        let (method, path) = route.split_once(' ').unwrap();
        let path = self.fill_in(&format!("{prefix}{path}"));
        sent.push(format!("{method} {path} {:.600}", body.escape_ascii().to_string()));

        let (status, text) = self.send(method, &path, body).await;
        sent.push(format!("  {status}"));
        assert!(status < 500, "{text}");
        if status >= 400 {
            assert_eq!(self.state().await, *state, "a refused request has changed the store: {text}");
            return;
        }
        if route.contains("{de") || route.contains("/act") {
            self.replace_targets().await;
        }
        *state = self.state().await;
    }

    /// Reads all listings and pages, and each task that the listing has.
    async fn assert_readable(&mut self) {
        // A new site has no cached pages.
        self.router = operator_router(self.w);
        let lists = ["status", "queues", "schedules", "workers", "audit", "doctor", "events", "failures"];
        let mut paths = Vec::from_iter(lists.map(|list| format!("/api/v1/{list}")));
        let pages = ["overview", "failures", "tasks", "workers", "schedules", "activity", "metrics/fleet"];
        paths.extend(pages.map(|page| format!("/{page}")));
        paths.push("/schedule?id=default:hourly".into());
        for queue in self.w.client().queues().await.unwrap() {
            paths.extend([format!("/api/v1/queues/{queue}"), format!("/queue?name={queue}")]);
            for status in Status::ALL {
                paths.push(format!("/api/v1/tasks?queue={queue}&status={status}"));
                for task in all_pages(&self.w.client().queue(&queue).tasks().status(status), 20).await {
                    paths.extend([format!("/api/v1/tasks/{}", task.id), format!("/task?id={}", task.id)]);
                }
            }
        }
        for path in paths {
            let text = self.get(&path).await;
            assert!(path.starts_with("/api") || !text.contains("<script>"), "{path} has unescaped text");
        }
        assert!(self.get("/metrics/fleet").await.contains("dtq_queues_unreadable 0"));
    }

    /// Lifts the limits that requests have set, and checks that a worker gets to the end of each queue.
    async fn assert_worker_runs(&self) {
        let fixture = WorkerFixture::new(self.w);
        let queues = fixture.client.queues().await.unwrap();
        let unlimited = LimitChanges::new().no_depth().no_concurrency().no_rate();
        // Delayed tasks, schedules and the deadline of the workflow become due.
        self.w.advance(Duration::from_secs(25 * 3600));
        let worker = fixture.worker_with(WorkerFixture::config().queues(queues.clone())).await;
        for name in &queues {
            let queue = fixture.client.queue(name);
            queue.resume("").await.unwrap();
            queue.set_limits(unlimited.clone(), "").await.unwrap();
            let canary = fuzz_canary::enqueue().queue(name.as_str()).priority(0).on(&fixture.client).await.unwrap();
            fixture.reaches(&canary, Status::Succeeded).await;
        }
        worker.stop().await;

        for kind in ["undecodable", "panic"] {
            let letters: Value = self.get(&format!("/api/v1/dead-letters?error_kind={kind}")).await.parse().unwrap();
            assert_eq!(letters["items"], json!([]), "a worker cannot use what the server has accepted");
        }
    }
}

fn operator_router(w: &World) -> Router {
    dtq::web::router(w.client(), |_| Some(Access::new("ann", Role::Operate)))
}

async fn run_cases(mut w: World) {
    for seed in (first_seed()..).take(cases(1) as usize) {
        let mut sent = Vec::new();
        let case = async {
            let mut scene = Scene::new(&w).await;
            let mut mutator = Mutator(fastrand::Rng::with_seed(seed));
            let mut state = scene.state().await;
            for _ in 0..REQUESTS {
                scene.attack(&mut mutator, &mut state, &mut sent).await;
            }
            scene.assert_readable().await;
            scene.assert_worker_runs().await;
            scene.assert_readable().await;
        };
        let has_passed = AssertUnwindSafe(Box::pin(case)).catch_unwind().await.is_ok();
        assert!(has_passed, "{}\nto repeat this case, set DTQ_TEST_SEED={seed} DTQ_TEST_CASES=1", sent.join("\n"));
        w = w.emptied().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hostile_body_spoils_only_itself_on_sqlite() {
    run_cases(World::sqlite().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hostile_body_spoils_only_itself_on_redis() {
    run_cases(World::redis().await).await;
}

#[dtq::task]
async fn fuzz_period(_period: Period) {}

/// A body that is invalid before it is changed would test only the first check of its route.
#[tokio::test]
async fn each_route_with_a_body_has_a_valid_request() {
    let w = World::sqlite().await;
    let mut scene = Scene::new(&w).await;
    let mut routes = BTreeSet::new();
    for (route, body) in valid_requests(&w.now().to_string()) {
        let body = scene.confirmed(route, &body).await;
        let (method, path) = route.split_once(' ').unwrap();
        let (status, text) =
            scene.send(method, &scene.fill_in(&format!("/api/v1{path}")), body.to_string().into()).await;
        assert!(status < 300, "{route}: {text}");
        scene.replace_targets().await;
        let ids = ["{workflow}", "{delayed}", "{dead}", "{schedule}"];
        routes.insert(ids.into_iter().fold(route.to_owned(), |route, name| route.replace(name, "{id}")));
    }

    let document: Value = scene.get("/api/v1/openapi.json").await.parse().unwrap();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let route = format!("{} {path}", method.to_uppercase());
            assert_eq!(routes.contains(&route), operation.get("requestBody").is_some(), "{route}");
        }
    }
}
