//! A call has the same options in Rust, on the command line and over HTTP. `outbox/sql_rows.rs` covers rows.

use std::time::Duration;

use axum::http::Request;
use dtq::types::{Record, TaskId, UniqueMode};
use dtq::web::Role;
use dtq::{Call, Idempotency};
use dtq_tests::{ProgramFixture, World, on_all_stores};
use serde_json::{Value, json};

use crate::dashboard::{send, site};

const HOUR: Duration = Duration::from_secs(3600);

#[dtq::task]
async fn with_options(_number: u32) {}

/// Its keys are apart from those of `with_options`.
#[dtq::task(queue = "http")]
async fn over_http(_number: u32) {}

type Methods = fn(Call<with_options>) -> Call<with_options>;

fn cases() -> [(Value, Methods); 5] {
    [
        (
            json!({
                "priority": 8, "max_attempts": 2, "timeout": "1h", "retention": "2h", "ttl": "3h", "dead_letter": false,
            }),
            |call| call.priority(8).max_attempts(2).timeout(HOUR).retention(2 * HOUR).ttl(3 * HOUR).dead_letter(false),
        ),
        (json!({"idempotency_key": "i", "idempotency_keep": "48h", "delay": "1h"}), |call| {
            call.idempotency_key(Idempotency::new("i").keep(48 * HOUR)).delay(HOUR)
        }),
        (json!({"unique": "replaced", "max_attempts": "unlimited", "max_crashes": 2}), |call| {
            call.unique("replaced").max_attempts(dtq::UNLIMITED_ATTEMPTS).max_crashes(2)
        }),
        (json!({"unique": "skipped", "unique_mode": "1h"}), |call| {
            call.unique("skipped").unique_mode(UniqueMode::Period(HOUR))
        }),
        (json!({"unique": "debounced", "debounce": "1h", "debounce_max_wait": "2h"}), |call| {
            call.unique("debounced").unique_mode(UniqueMode::debounce_at_most(HOUR, 2 * HOUR))
        }),
    ]
}

async fn by_command(w: &World, number: u32, options: &Value) -> Result<TaskId, String> {
    let flag = |(name, value): (&String, &Value)| {
        format!("--{}={}", name.replace('_', "-"), value.to_string().trim_matches('"'))
    };
    let flags: Vec<_> = options.as_object().unwrap().iter().map(flag).collect();
    let payload = json!({"number": number}).to_string();
    let mut arguments = vec!["enqueue", "with_options", &payload, "--queue=cli"];
    arguments.extend(flags.iter().map(String::as_str));
    let ended = ProgramFixture::new(w).dtq(&arguments);
    ended.out.trim().parse().map_err(|_| ended.err.replace("`--", "`").replace('-', "_"))
}

async fn by_request(w: &World, number: u32, options: &Value) -> Result<TaskId, String> {
    let mut body = options.clone();
    (body["task"], body["queue"], body["payload"]) = (json!("over_http"), json!("http"), json!({"number": number}));
    let request = Request::post("/api/v1/tasks").header("content-type", "application/json");
    let reply = send(&site(w, Role::Operate), request, body.to_string()).await;
    let json: Value = serde_json::from_str(&reply.html).unwrap();
    if reply.status < 400 { Ok(json["id"].as_str().unwrap().parse().unwrap()) } else { Err(reply.html) }
}

/// Makes two calls, and describes the task of the first and the reply to the second.
async fn effect(w: &World, call: impl AsyncFn(u32) -> Result<TaskId, String>) -> String {
    let first = call(1).await.unwrap();
    let is_same_task = call(2).await.ok().map(|second| second == first);
    let Record { status, priority, policy, payload, unique_key, .. } = w.record(&first).await;
    format!("{status} {priority:?} {policy:?} {payload:?} {unique_key:?} {is_same_task:?}")
}

async fn every_front_end_stores_the_same_task(w: &World) {
    let client = w.client();
    for (options, methods) in cases() {
        let typed = async |number| {
            let handle = methods(with_options::enqueue(number)).on(&client).await;
            handle.map(|handle| handle.id().clone()).map_err(|error| error.to_string())
        };
        let expected = effect(w, typed).await;
        assert_eq!(effect(w, async |number| by_command(w, number, &options).await).await, expected, "{options}");
        assert_eq!(effect(w, async |number| by_request(w, number, &options).await).await, expected, "{options}");
    }
}

async fn no_option_is_ignored(w: &World) {
    for (options, remedy) in [
        (json!({"unique_mode": "latest"}), "no unique key"),
        (json!({"idempotency_keep": "1h"}), "needs the `idempotency_key` option"),
        (json!({"unique": "u", "debounce_max_wait": "1h"}), "needs the `debounce` option"),
        (json!({"unique": "u", "debounce": "1h", "unique_mode": "latest"}), "leave it out"),
        (json!({"unique": "u", "debounce": "100years"}), "max_delay"),
        (json!({"unique": "u", "unique_mode": "debounce"}), "latest, until_finished, or a period"),
        (json!({"idempotency_key": "i", "retention": "1m"}), "as long as its idempotency key"),
        (json!({"timeout": "0s"}), "longer than zero"),
    ] {
        for reply in [by_command(w, 1, &options).await, by_request(w, 1, &options).await] {
            assert!(reply.as_ref().is_err_and(|error| error.contains(remedy)), "{options}: {reply:?}");
        }
    }
}

async fn only_an_operator_may_lift_a_limit(w: &World) {
    for option in ["timeout", "retention", "idempotency_keep", "unique_mode"] {
        // `send` follows the `Location` of a new task.
        for (role, status) in [(Role::Submit, 403), (Role::Operate, 200)] {
            let body = json!({"task": "with_options", "payload": {"number": 1}, "unique": option, option: "1000years"});
            let request = Request::post("/api/v1/tasks").header("content-type", "application/json");
            let reply = send(&site(w, role), request.header("idempotency-key", option), body.to_string()).await;
            assert_eq!(reply.status, status, "{option}: {}", reply.html);
        }
    }
}

#[dtq::task]
async fn flow_with_options(_flow: &dtq::Flow) {}

async fn a_workflow_refuses_the_options_of_steps(w: &World) {
    let call = || flow_with_options::enqueue().on(&w.client());
    for (call, name) in
        [(call().max_attempts(1), "max_attempts"), (call().max_crashes(1), "max_crashes"), (call().group("7"), "group")]
    {
        let error = call.await.unwrap_err();
        assert!(matches!(error, dtq::EnqueueError::Invalid { option, .. } if option == name), "{error}");
    }
    call().timeout(HOUR).max_attempts(dtq::UNLIMITED_ATTEMPTS).await.unwrap();
    assert_eq!(w.stats().await.queued, 1);
}

on_all_stores! {
    a_workflow_refuses_the_options_of_steps,
    only_an_operator_may_lift_a_limit,
    every_front_end_stores_the_same_task,
    no_option_is_ignored,
}
