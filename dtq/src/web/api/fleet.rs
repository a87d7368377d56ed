//! Routes about the whole store: status, workers, task definitions, manual actions and problems.

use axum::extract::State;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use serde::Deserialize;
use serde_json::Value;

use super::lists::{limit, page, partial_page, to_list};
use crate::admin::diagnostics::doctor;
use crate::admin::unavailable::Unavailable;
use crate::admin::views;
use crate::registry::Registry;
use crate::types::AuditEntry;
use crate::web::extract::{Params, Reply, Shared};
use crate::web::{Access, Role};

pub(super) async fn status(State(site): Shared, Extension(access): Extension<Access>) -> Reply {
    let overview = site.overview().await?;
    if let Some((_, damaged)) = overview.missing().find(|(_, error)| !error.is_transient()) {
        return Err(damaged.clone().into());
    }
    let mut overview = overview.object();
    if access.role() == Role::Read {
        overview["store"]["address"] = Value::Null;
    }
    Ok(Json(overview).into_response())
}

pub(super) async fn workers(State(site): Shared) -> Reply {
    Ok(page(&site.client.workers().await?.iter().map(views::worker).collect::<Vec<_>>(), None))
}

/// The definitions that workers have stored. Those of this program replace them.
pub(super) async fn definitions(State(site): Shared) -> Reply {
    let mut all = site.client.store().definitions(None).await?;
    all.extend(site.registry().into_iter().flat_map(Registry::definitions));
    let without_aliases =
        |(name, json): (String, String)| serde_json::from_str(&json).ok().filter(|it: &Value| it["name"] == name);
    Ok(page(&all.into_iter().filter_map(without_aliases).collect::<Vec<_>>(), None))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QueueParams {
    queue: Option<String>,
    limit: Option<usize>,
}

/// Manual actions, newest first.
pub(super) async fn audit(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Params(it): Params<QueueParams>,
) -> Reply {
    let limit = limit(it.limit)?;
    let mut unavailable = Unavailable::default();
    let queues = to_list(&site.client, it.queue.as_ref(), &mut unavailable).await?;
    let mut entries = site.client.latest_actions(&queues, limit, &mut unavailable).await?;
    // The filter of an action on many tasks can quote payloads.
    let is_filter = |entry: &&mut AuditEntry| entry.tasks > 0 && entry.target.contains(' ');
    if access.role() == Role::Read {
        entries.iter_mut().filter(is_filter).for_each(|entry| entry.target = "tasks".into());
    }
    Ok(partial_page(&entries.iter().map(views::audit_entry).collect::<Vec<_>>(), &unavailable))
}

pub(super) async fn doctor(State(site): Shared) -> Reply {
    let _alone = site.reads_much.lock().await;
    let found = doctor::report(&site.client, None, "dtq").await;
    Ok(page(&found.iter().map(views::check).collect::<Vec<_>>(), None))
}
