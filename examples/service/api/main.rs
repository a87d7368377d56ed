//! The HTTP API of the service. It only enqueues tasks. `../README.md` says what to try.

#![allow(clippy::print_stdout, reason = "a program for a terminal")]

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Context as _;
use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::IntoResponse;
use axum::routing::{post, put};
use axum::{Json, Router};
use dtq::prelude::*;
use serde::Deserialize;
use service_tasks::{Contact, onboard, send_webhook};
use tokio::net::TcpListener;
use tokio::sync::RwLock;
use uuid::Uuid;

/// The contact details by customer id. A real service keeps them in its database.
type Customers = Arc<RwLock<HashMap<u64, Contact>>>;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let router = router(Client::current()?);
    let address = std::env::var("ADDRESS").unwrap_or_else(|_| "127.0.0.1:3000".into());
    let listener = TcpListener::bind(&address).await;
    let listener = listener.with_context(|| format!("cannot listen on {address}; set ADDRESS to another address"))?;

    println!("HTTP API on http://{}/", listener.local_addr()?);
    Ok(axum::serve(listener, router).await?)
}

fn router(client: Client) -> Router {
    Router::new()
        .route("/customers/{id}", put(sign_up))
        .route("/customers/{id}/events", post(publish))
        .layer(middleware::from_fn_with_state(client, with_request_id))
        .with_state(Customers::default())
}

/// Adds a request id to the response, and to the metadata of all tasks that the request enqueues.
async fn with_request_id(State(client): State<Client>, request: Request, next: Next) -> impl IntoResponse {
    let id = Uuid::new_v4().to_string();
    let response = client.with_meta("request", &id).scope(next.run(request)).await;
    ([("x-request-id", id)], response)
}

#[derive(Deserialize)]
struct SignUp {
    email: String,
    webhook_url: String,
    signing_key: String,
}

/// Stores a customer, and starts the onboarding.
async fn sign_up(
    State(customers): State<Customers>,
    Path(id): Path<u64>,
    Json(form): Json<SignUp>,
) -> Result<StatusCode, StatusCode> {
    let contact = Contact {
        email: Secret::new(form.email),
        webhook_url: Secret::new(form.webhook_url),
        signing_key: Secret::new(form.signing_key),
    };
    onboard::enqueue(contact.email.clone()).await.map_err(unavailable)?;
    customers.write().await.insert(id, contact);
    Ok(StatusCode::CREATED)
}

/// Sends the body of the request to a customer as a webhook.
async fn publish(
    State(customers): State<Customers>,
    Path(id): Path<u64>,
    event: String,
) -> Result<StatusCode, StatusCode> {
    let contact = customers.read().await.get(&id).cloned().ok_or(StatusCode::NOT_FOUND)?;
    send_webhook::enqueue(id, contact, event).await.map_err(unavailable)?;
    Ok(StatusCode::ACCEPTED)
}

fn unavailable(error: EnqueueError) -> StatusCode {
    eprintln!("enqueue failed: {error}");
    StatusCode::SERVICE_UNAVAILABLE
}
