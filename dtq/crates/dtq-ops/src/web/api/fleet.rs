//! Routes about the whole store: status, workers, task definitions, manual actions and problems.

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use dtq_core::types::QueueName;
use dtq_runtime::admin::unavailable::Unavailable;
use dtq_runtime::registry::definition::Definition;
use serde::Deserialize;
use utoipa::IntoParams;

use super::lists::{Page, limit, selected_queues};
use crate::common::queues::list_audit_entries;
use crate::diagnostics::doctor::{self, CheckResult};
use crate::views::{AuditEntryView, CommonErrorView, OverviewView, WorkerView};
use crate::web::extract::{Caller, HandlerResult, QueryParams, SiteState};
use crate::web::visibility::values;

/// Returns the queues, the workers and the store.
#[utoipa::path(get, path = "/status", operation_id = "getStatus", responses((status = 200, body = OverviewView)))]
pub(super) async fn status(State(site): SiteState) -> HandlerResult {
    let overview = site.overview().await?;
    // Damaged data fails the request. The outage of a cluster node only adds its queues to `unavailable`.
    if let Some((_, damaged)) = overview.missing().find(|(_, error)| !error.is_transient()) {
        return Err(damaged.clone().into());
    }

    Ok(Json(OverviewView::new(&overview)).into_response())
}

/// Lists the errors of retries and dead letters, the most urgent first.
#[utoipa::path(
    get,
    path = "/failures",
    operation_id = "listFailures",
    responses((status = 200, body = Page<CommonErrorView>))
)]
pub(super) async fn failures(State(site): SiteState) -> HandlerResult {
    let overview = site.overview().await?;
    let failures = site.failures(&overview).await?;
    let page = Page::new(failures.errors.iter().map(CommonErrorView::new));
    Ok(page.without(&failures.unavailable(&overview)).into_response())
}

/// Lists live workers.
#[utoipa::path(
    get,
    path = "/workers",
    operation_id = "listWorkers",
    responses((status = 200, body = Page<WorkerView>))
)]
pub(super) async fn workers(State(site): SiteState) -> HandlerResult {
    let workers = site.client.workers().await?;
    Ok(Page::new(workers.iter().map(WorkerView::new)).into_response())
}

/// Lists task definitions.
#[utoipa::path(
    get,
    path = "/definitions",
    operation_id = "listDefinitions",
    responses((status = 200, body = Page<Definition>))
)]
pub(super) async fn definitions(State(site): SiteState) -> HandlerResult {
    Ok(Page::new(Definition::all(&site.client, site.registry()).await?).into_response())
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct AuditParams {
    /// Only this queue. Defaults to all queues.
    #[param(value_type = Option<QueueName>)]
    queue: Option<String>,
    #[param(minimum = 1, maximum = 500, default = 50)]
    limit: Option<usize>,
}

/// Lists audit log entries, newest first.
#[utoipa::path(
    get,
    path = "/audit",
    operation_id = "listActions",
    params(AuditParams),
    responses((status = 200, body = Page<AuditEntryView>))
)]
pub(super) async fn audit(
    Caller(site, access): Caller,
    QueryParams(params): QueryParams<AuditParams>,
) -> HandlerResult {
    let limit = limit(params.limit)?;
    let mut unavailable = Unavailable::default();
    let queues = selected_queues(params.queue.as_ref())?;
    let entries = list_audit_entries(&site.client, &queues, limit, &mut unavailable).await?;

    let view = |entry| AuditEntryView::new(&values::audit_entry(entry, access.role()));
    Ok(Page::new(entries.into_iter().map(view)).without(&unavailable).into_response())
}

/// Returns the results of the `doctor` command.
#[utoipa::path(get, path = "/doctor", operation_id = "listChecks", responses((status = 200, body = Page<CheckResult>)))]
pub(super) async fn doctor(State(site): SiteState) -> HandlerResult {
    let _scan_guard = site.scan_lock.lock().await;
    let results = doctor::report(&site.client, site.program).await;
    Ok(Page::new(results).into_response())
}
