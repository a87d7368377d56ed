//! Routes that report the state of this process.

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;

use super::extract::Shared;
use super::{Ready, metrics};

/// How long the store may take for a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The metrics of this process.
pub(super) async fn process_metrics(State(site): Shared) -> impl IntoResponse {
    let worker = if let Ready::Worker(worker) = &site.ready { worker.get() } else { None };
    ([(CONTENT_TYPE, metrics::FORMAT)], metrics::text(worker))
}

/// The probe `/readyz`.
pub(super) async fn ready(State(site): Shared) -> (StatusCode, &'static str) {
    let is_ready = match &site.ready {
        Ready::Worker(worker) => worker.get().is_some_and(|worker| worker.readiness.is_ready()),
        Ready::Store => {
            let answer = tokio::time::timeout(PROBE_TIMEOUT, site.client.store().describe()).await;
            answer.is_ok_and(|answer| answer.is_ok())
        }
    };
    if is_ready { (StatusCode::OK, "ready\n") } else { (StatusCode::SERVICE_UNAVAILABLE, "not ready\n") }
}
