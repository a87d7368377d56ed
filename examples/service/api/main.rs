//! The service's HTTP API. It enqueues tasks in the transactions that store its data. See `../README.md` for what to
//! try.

#![allow(clippy::print_stdout, reason = "the program prints its address")]

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests;

use anyhow::Context as _;
use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{post, put};
use axum::{Json, Router};
use dtq::prelude::*;
use serde::{Deserialize, Serialize};
use service_tasks::{Contact, database, export_events, onboard, send_webhook};
use sqlx::PgPool;
use tokio::net::TcpListener;
use uuid::Uuid;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let url = database::url();
    let pool = PgPool::connect(&url).await.context("cannot connect to DATABASE_URL")?;
    let client = Client::connect(&url)?;
    client.make_current()?;
    let router = router(client, pool);
    let address = std::env::var("ADDRESS").unwrap_or_else(|_| "127.0.0.1:3000".into());
    let listener = TcpListener::bind(&address).await;
    let listener = listener.with_context(|| format!("cannot listen on {address}; set ADDRESS to another address"))?;

    println!("HTTP API on http://{}/", listener.local_addr()?);
    Ok(axum::serve(listener, router).await?)
}

fn router(client: Client, pool: PgPool) -> Router {
    Router::new()
        .route("/customers/{id}", put(sign_up).delete(close_account))
        .route("/customers/{id}/exports", post(start_export).get(list_exports))
        .route("/customers/{id}/events", post(publish))
        .layer(middleware::from_fn_with_state(client, with_request_id))
        .with_state(pool)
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

/// Stores a customer and starts the onboarding, or does neither.
async fn sign_up(
    State(pool): State<PgPool>,
    Path(id): Path<i64>,
    Json(form): Json<SignUp>,
) -> Result<StatusCode, Unavailable> {
    let mut tx = pool.begin().await?;
    let sql =
        "INSERT INTO customers (id, email, webhook_url, signing_key) VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING";
    let insert = sqlx::query(sql).bind(id).bind(&form.email).bind(form.webhook_url).bind(form.signing_key);
    if insert.execute(&mut *tx).await?.rows_affected() == 0 {
        return Ok(StatusCode::CONFLICT);
    }

    onboard::enqueue(id, Secret::new(form.email)).group(id.to_string()).in_transaction(&mut tx).await?;
    tx.commit().await?;
    Ok(StatusCode::CREATED)
}

/// Stores the request body as an event, and sends it to the customer as a webhook.
async fn publish(State(pool): State<PgPool>, Path(id): Path<i64>, event: String) -> Result<StatusCode, Unavailable> {
    let select = sqlx::query_as("SELECT email, webhook_url, signing_key FROM customers WHERE id = $1").bind(id);
    let Some((email, webhook_url, signing_key)) = select.fetch_optional(&pool).await? else {
        return Ok(StatusCode::NOT_FOUND);
    };
    let contact = Contact {
        email: Secret::new(email),
        webhook_url: Secret::new(webhook_url),
        signing_key: Secret::new(signing_key),
    };

    let mut tx = pool.begin().await?;
    sqlx::query("INSERT INTO events (customer, body) VALUES ($1, $2)").bind(id).bind(&event).execute(&mut *tx).await?;
    send_webhook::enqueue(id, contact, event).in_transaction(&mut tx).await?;
    tx.commit().await?;
    Ok(StatusCode::ACCEPTED)
}

/// Enqueues an export, and stores the id of its task.
async fn start_export(State(pool): State<PgPool>, Path(id): Path<i64>) -> Result<StatusCode, Unavailable> {
    let mut tx = pool.begin().await?;
    let task = export_events::enqueue(id).in_transaction(&mut tx).await?;
    let insert = sqlx::query("INSERT INTO exports (customer, task) SELECT id, $2 FROM customers WHERE id = $1");
    if insert.bind(id).bind(task.id().to_string()).execute(&mut *tx).await?.rows_affected() == 0 {
        return Ok(StatusCode::NOT_FOUND);
    }
    tx.commit().await?;
    Ok(StatusCode::ACCEPTED)
}

#[derive(Serialize)]
struct Export {
    id: i64,
    status: String,
    progress: Option<f64>,
    file: Option<String>,
}

/// Shows a customer's latest exports. The state of each comes from its task.
async fn list_exports(State(pool): State<PgPool>, Path(id): Path<i64>) -> Result<Json<Vec<Export>>, Unavailable> {
    let sql = "SELECT exports.id, task.status, task.progress, task.result #>> '{}'
               FROM exports JOIN dtq.task_records AS task ON task.id = exports.task
               WHERE customer = $1 ORDER BY exports.id DESC LIMIT 20";
    let rows = sqlx::query_as(sql).bind(id).fetch_all(&pool).await?;
    Ok(Json(rows.into_iter().map(|(id, status, progress, file)| Export { id, status, progress, file }).collect()))
}

/// Deletes a customer and cancels their tasks, or does neither.
async fn close_account(State(pool): State<PgPool>, Path(id): Path<i64>) -> Result<StatusCode, Unavailable> {
    let (customer, reason) = (id.to_string(), "the account was closed");
    let mut tx = pool.begin().await?;
    sqlx::query("DELETE FROM customers WHERE id = $1").bind(id).execute(&mut *tx).await?;
    export_events::tasks().group(&customer).cancel(reason).in_transaction(&mut tx).await?;
    send_webhook::tasks().group(&customer).cancel(reason).in_transaction(&mut tx).await?;
    onboard::tasks().group(&customer).cancel(reason).in_transaction(&mut tx).await?;
    tx.commit().await?;
    Ok(StatusCode::NO_CONTENT)
}

/// A failed request. Its transaction is rolled back.
struct Unavailable(String);

impl<E: std::error::Error> From<E> for Unavailable {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

impl IntoResponse for Unavailable {
    fn into_response(self) -> Response {
        eprintln!("request failed: {}", self.0);
        StatusCode::SERVICE_UNAVAILABLE.into_response()
    }
}
