//! A service that calls a language model for tenants on two plans, and streams the answers to a browser.
//!
//! In `examples/tenants`, which has the limits in dtq.toml, run `cargo run --example tenants --features web` and
//! `cargo run --example tenants-worker`. Kill the worker in the middle of an answer, and start it again.

#![allow(clippy::print_stdout, reason = "the program prints its address")]

mod tasks;

use std::convert::Infallible;

use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{Event, KeepAlive};
use axum::response::{Html, IntoResponse, Sse};
use axum::routing::{get, post};
use axum::{Json, Router};
use dtq::Update;
use dtq::prelude::*;
use dtq::web::{Access, Role, Site};
use futures_util::StreamExt;
use serde_json::json;
use tasks::{FREE, PAID, summarize, translate};

type Reply<T> = Result<T, (StatusCode, String)>;

fn unavailable(error: impl std::error::Error) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

/// A real service would take the tenant from the login, and its plan from a database.
async fn ask(Path((tenant, kind)): Path<(String, String)>, text: String) -> Result<Json<TaskId>, EnqueueError> {
    let plan = if tenant == "acme" { PAID } else { FREE };
    let handle = match kind.as_str() {
        "summarize" => summarize::enqueue(tenant, text).queue(plan).await,
        _ => translate::enqueue(tenant, text).queue(plan).await,
    };
    Ok(Json(handle?.id().clone()))
}

/// A real service would first check that the task belongs to the visitor.
async fn answer(Path(id): Path<TaskId>, headers: HeaderMap) -> Reply<impl IntoResponse> {
    // A browser that has lost its connection sends the id of the last event.
    let last = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    if last == Some("end") {
        // Only this status keeps the browser from connecting again.
        return Err((StatusCode::NO_CONTENT, String::new()));
    }
    let position = last.and_then(|id| id.parse().ok());
    let updates = Client::current().map_err(unavailable)?.handle::<usize>(id).watch_after(position.unwrap_or(0));
    let events = updates.map(|update| {
        let event = |data: serde_json::Value| Event::default().data(data.to_string());
        Ok::<_, Infallible>(match update {
            Update::Status { status, attempt, .. } => event(json!({ "state": format!("{status}, attempt {attempt}") })),
            Update::Progress(progress) => event(json!({ "done": progress.done })),
            Update::Log(line) => {
                event(json!({ "word": line.text, "restarts": line.is_first })).id(line.position.to_string())
            }
            Update::Finished(Ok(words)) => event(json!({ "state": format!("{words} words"), "ends": true })).id("end"),
            Update::Finished(Err(error)) => event(json!({ "state": error.to_string(), "ends": true })).id("end"),
            _ => event(json!({ "word": "…" })),
        })
    });
    // The header keeps nginx from buffering the stream.
    Ok(([("x-accel-buffering", "no")], Sse::new(events).keep_alive(KeepAlive::default())))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let dashboard = Site::new(Client::current()?, |_| Some(Access::new("you", Role::Operate)));
    let app = Router::new()
        .route("/", get(Html(include_str!("page.html"))))
        .route("/ask/{tenant}/{kind}", post(ask))
        .route("/answers/{id}", get(answer))
        .nest("/dtq", dashboard.router());

    let address = std::env::var("ADDRESS").unwrap_or_else(|_| "127.0.0.1:3000".into());
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("Open http://{}", listener.local_addr()?);
    Ok(axum::serve(listener, app).await?)
}
