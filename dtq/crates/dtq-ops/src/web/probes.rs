//! Routes that report the state of this process.

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;

use super::ReadinessSource;
use super::extract::SiteState;

/// How long the store may take for a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The probe `/livez`.
pub(super) async fn live(State(site): SiteState) -> (StatusCode, String) {
    match site.worker().and_then(|worker| worker.liveness.stalled()) {
        None => (StatusCode::OK, "ok\n".into()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("stalled: cannot {reason}\n")),
    }
}

/// The probe `/readyz`.
pub(super) async fn ready(State(site): SiteState) -> (StatusCode, &'static str) {
    let is_ready = match &site.ready {
        ReadinessSource::Worker(worker) => worker.get().is_some_and(|worker| worker.readiness.is_ready()),
        ReadinessSource::Store => {
            let answer = tokio::time::timeout(PROBE_TIMEOUT, site.client.store().now()).await;
            answer.is_ok_and(|answer| answer.is_ok())
        }
    };
    if is_ready { (StatusCode::OK, "ready\n") } else { (StatusCode::SERVICE_UNAVAILABLE, "not ready\n") }
}
