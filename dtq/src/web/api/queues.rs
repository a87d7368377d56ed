//! Routes of queues.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::body::Body;
use super::fields::{Fields, invalid};
use super::lists::partial_page;
use crate::admin::unavailable::Unavailable;
use crate::admin::views;
use crate::types::{Limit, LimitChanges, QueueName, Rate, Status};
use crate::web::errors::HttpError;
use crate::web::extract::{OneQueue, Part, Reply, Shared};
use crate::web::{Access, Site};

pub(super) async fn list(State(site): Shared) -> Reply {
    let (mut items, mut unavailable) = (Vec::new(), Unavailable::default());
    for queue in unavailable.queues(&site.client).await? {
        let stats = site.client.queue(&queue).stats().await;
        items.extend(unavailable.skip(&site.client, &queue, stats)?.map(|stats| views::queue(&queue, &stats)));
    }
    Ok(partial_page(&items, &unavailable))
}

pub(super) async fn one(State(site): Shared, Part(it): Part<OneQueue>) -> Reply {
    let name = it.name()?;
    must_exist(&site, &name).await?;
    let queue = site.client.queue(&name);
    let mut object = views::queue(&name, &queue.stats().await?);
    object["limits"] = views::limits(&name, &queue.limits().await?);
    let next = queue.tasks().status(Status::Queued).list(1).await?.pop();
    object["next_ready"] = next.map(|task| json!({ "id": task.id, "enqueued_at": task.enqueued_at })).into();
    Ok(Json(object).into_response())
}

pub(super) async fn must_exist(site: &Site, name: &QueueName) -> Result<(), HttpError> {
    match site.client.queues_if_available().await?.is_none_or(|all| all.contains(name)) {
        true => Ok(()),
        false => Err(HttpError::not_found(format!("no task was ever enqueued in the queue {name}"))),
    }
}

pub(super) async fn pause(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneQueue>,
    Body(body): Body,
) -> Reply {
    let changed = site.acting(&access).queue(it.name()?).pause(body.read(Fields::reason)?).await?;
    Ok(Json(json!({ "changed": changed })).into_response())
}

pub(super) async fn resume(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneQueue>,
    Body(body): Body,
) -> Reply {
    let changed = site.acting(&access).queue(it.name()?).resume(body.read(Fields::reason)?).await?;
    Ok(Json(json!({ "changed": changed })).into_response())
}

/// Changes the given limits, and returns all limits.
pub(super) async fn set_limits(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneQueue>,
    Body(body): Body,
) -> Reply {
    let (name, (reason, changes)) = (it.name()?, body.read(|it| Ok((it.reason()?, changes(it)?)))?);
    let queue = site.acting(&access).queue(&name);
    if !changes.is_empty() {
        queue.set_limits(changes, reason).await?;
    }
    Ok(Json(views::limits(&name, &queue.limits().await?)).into_response())
}

fn changes(it: &mut Fields) -> Result<LimitChanges, HttpError> {
    let mut changes = LimitChanges::new();
    changes.depth = limit(it, "max_depth")?.map(|limit| limit.unwrap_or(Limit::Unlimited));
    changes.concurrency = limit(it, "concurrency")?.map(|limit| limit.unwrap_or(Limit::Unlimited));
    changes.rate = rate(it)?.map(|rate| rate.unwrap_or(Limit::Unlimited));
    for (task, json) in it.take::<BTreeMap<String, Box<RawValue>>>("tasks")?.unwrap_or_default() {
        let read = Fields::of_json(Some(&json)).and_then(|it| it.read(|it| Ok((limit(it, "limit")?, rate(it)?))));
        let (limit, rate) = read.map_err(|error| error.at(&task).at("tasks"))?;
        changes.tasks.extend(limit.map(|limit| (task.clone(), limit)));
        changes.rates.extend(rate.map(|rate| (task, rate)));
    }
    Ok(changes)
}

/// The change of a limit: `None` keeps it, and `Some(None)` removes what was set by hand.
type Change<T> = Option<Option<Limit<T>>>;

fn limit(it: &mut Fields, name: &'static str) -> Result<Change<u32>, HttpError> {
    change(it, name, "a whole number", |value| value.as_u64()?.try_into().ok())
}

fn rate(it: &mut Fields) -> Result<Change<Rate>, HttpError> {
    change(it, "rate", "a rate such as \"100/m\"", |value| value.as_str()?.parse().ok())
}

fn change<T>(
    it: &mut Fields,
    name: &'static str,
    form: &str,
    read: fn(&Value) -> Option<T>,
) -> Result<Change<T>, HttpError> {
    let wrong = || invalid(name, format!("write {form}, \"none\" or null"));
    let limit = |value: Value| {
        if value == "none" { Ok(Limit::Unlimited) } else { read(&value).map(Limit::AtMost).ok_or_else(wrong) }
    };
    it.nullable(name)?.map(|value| value.map(limit).transpose()).transpose()
}
