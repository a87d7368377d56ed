//! An agent that calls tools, streams its answer to a browser, waits for an approval, and can be cancelled.
//!
//! Run `cargo run --example agent --features web` and `cargo run --example agent-worker`. Kill the worker at any point
//! of a conversation, and start it again.

#![allow(clippy::print_stdout, reason = "the program prints its address")]

mod tasks;

use std::convert::Infallible;
use std::future::ready;

use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{Event, KeepAlive};
use axum::response::{Html, IntoResponse, Sse};
use axum::routing::{get, post};
use axum::{Json, Router};
use dtq::prelude::*;
use dtq::types::Status;
use dtq::web::{Access, Role, Site};
use dtq::{ResultError, Update};
use futures_util::StreamExt;
use serde_json::json;
use tasks::{APPROVAL, agent};

type Reply<T> = Result<T, (StatusCode, String)>;

fn unavailable(error: impl std::error::Error) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

/// A real service would first check that the conversation belongs to the visitor.
fn conversation(id: TaskId) -> Reply<Handle<String>> {
    Ok(Client::current().map_err(unavailable)?.handle(id))
}

async fn ask(question: String) -> Result<Json<TaskId>, EnqueueError> {
    Ok(Json(agent::enqueue(question).await?.id().clone()))
}

async fn decide(Path((id, is_approved)): Path<(TaskId, bool)>) -> Reply<()> {
    conversation(id)?.signal(APPROVAL, is_approved).await.map_err(|error| (error.status_code(), error.to_string()))
}

async fn cancel(Path(id): Path<TaskId>) -> Reply<()> {
    conversation(id)?.cancel("the visitor has stopped it").await.map(drop).map_err(unavailable)
}

/// The dashboard has the details.
fn in_plain_words(error: &ResultError) -> &'static str {
    match error {
        ResultError::NotSucceeded { status: Status::Cancelled, .. } => "Stopped.",
        ResultError::NotFound { .. } => "This conversation is no longer stored.",
        _ => "Something went wrong. Please ask again.",
    }
}

async fn follow(Path(id): Path<TaskId>, headers: HeaderMap) -> Reply<impl IntoResponse> {
    // A browser that has lost its connection sends the id of the last event.
    let position = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    let events = conversation(id)?.watch_after(position.unwrap_or(0)).filter_map(|update| {
        let event = |data| Event::default().data(json!(data).to_string());
        let event = match update {
            Update::Log(line) => Some(event(json!({ "line": line })).id(line.position.to_string())),
            Update::Progress(progress) => Some(event(json!({ "question": progress.message }))),
            Update::Finished(Ok(_)) => Some(event(json!({ "end": "Done." }))),
            Update::Finished(Err(error)) => Some(event(json!({ "end": in_plain_words(&error) }))),
            _ => None,
        };
        ready(event.map(Ok::<_, Infallible>))
    });
    // The header keeps nginx from buffering the stream.
    Ok(([("x-accel-buffering", "no")], Sse::new(events).keep_alive(KeepAlive::default())))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let dashboard = Site::new(Client::current()?, |_| Some(Access::new("you", Role::Operate)));
    let app = Router::new()
        .route("/", get(Html(include_str!("page.html"))).post(ask))
        .route("/conversations/{id}", get(follow).delete(cancel))
        .route("/conversations/{id}/{is_approved}", post(decide))
        .nest("/dtq", dashboard.router());

    let address = std::env::var("ADDRESS").unwrap_or_else(|_| "127.0.0.1:3000".into());
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("Open http://{}", listener.local_addr()?);
    Ok(axum::serve(listener, app).await?)
}
