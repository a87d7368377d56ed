//! Routes of schedules.

use axum::extract::State;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::body::Body;
use super::calls;
use super::fields::{Fields, invalid, missing};
use super::lists::{chosen, page};
use crate::admin::enqueue_by_name::NamedCall;
use crate::admin::views;
use crate::client::{NewSchedule, ScheduleError, ScheduleInfo, Schedules};
use crate::internal::suggest;
use crate::internal::times::duration;
use crate::schedule::Recurrence;
use crate::types::{MissedRunPolicy, OverlapPolicy, ScheduleId, Timing};
use crate::web::errors::HttpError;
use crate::web::extract::{Part, Reply, Shared};
use crate::web::{Access, Role, Site};

#[derive(Deserialize)]
pub(super) struct OneSchedule {
    id: String,
}

impl OneSchedule {
    fn id(&self) -> Result<ScheduleId, ScheduleError> {
        Ok(self.id.parse()?)
    }
}

pub(super) async fn list(State(site): Shared, Extension(access): Extension<Access>, params: Fields) -> Reply {
    let mut found = Vec::new();
    for queue in chosen(&site.client, params.read(|it| it.take("queue"))?.as_ref()).await? {
        found.extend(site.client.queue(&queue).schedules().await?);
    }
    Ok(page(&found.iter_mut().map(|info| object(info, access.role())).collect::<Vec<_>>(), None))
}

pub(super) async fn one(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneSchedule>,
) -> Reply {
    show(&site, &access, it.id()?).await
}

pub(super) async fn add(State(site): Shared, Extension(access): Extension<Access>, Body(mut body): Body) -> Reply {
    let name: String = body.take("name")?.ok_or_else(|| missing("name"))?;
    let (schedules, call) = (acting(&site, &access, body.reason()?), calls::read(&mut body)?);
    let id = schedules.add(new_schedule(&site, &name, call, body).await?).await?;
    show(&site, &access, id).await
}

pub(super) async fn change(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneSchedule>,
    Body(mut body): Body,
) -> Reply {
    let (id, schedules, mut call) = (it.id()?, acting(&site, &access, body.reason()?), calls::read(&mut body)?);
    if call.queue.get_or_insert_with(|| id.queue().to_string()) != id.queue().as_str() {
        return Err(invalid("queue", "a schedule stays in its queue: remove it, and add another one"));
    }
    schedules.change(new_schedule(&site, id.name(), call, body).await?).await?;
    show(&site, &access, id).await
}

pub(super) async fn remove(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneSchedule>,
    params: Fields,
) -> Reply {
    let id = it.id()?;
    acting(&site, &access, params.read(Fields::reason)?).remove(&id).await?;
    Ok(Json(json!({ "id": id.to_string() })).into_response())
}

pub(super) async fn pause(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneSchedule>,
    Body(body): Body,
) -> Reply {
    let id = it.id()?;
    acting(&site, &access, body.read(Fields::reason)?).pause(&id).await?;
    show(&site, &access, id).await
}

pub(super) async fn resume(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneSchedule>,
    Body(body): Body,
) -> Reply {
    let id = it.id()?;
    acting(&site, &access, body.read(Fields::reason)?).resume(&id).await?;
    show(&site, &access, id).await
}

pub(super) async fn run(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneSchedule>,
    Body(body): Body,
) -> Reply {
    let id = it.id()?;
    let task = acting(&site, &access, body.read(Fields::reason)?).run_now(&id).await?;
    Ok(Json(json!({ "id": id.to_string(), "task": task.id() })).into_response())
}

fn acting(site: &Site, access: &Access, reason: String) -> Schedules {
    site.acting(access).schedules().reason(reason)
}

async fn show(site: &Site, access: &Access, id: ScheduleId) -> Reply {
    let mut info = site.client.schedules().get(&id).await?.ok_or(ScheduleError::NotFound(id))?;
    Ok(Json(object(&mut info, access.role())).into_response())
}

fn object(info: &mut ScheduleInfo, role: Role) -> impl Serialize {
    if role == Role::Read {
        info.schedule.spec.payload = "null".into();
    }
    views::schedule(info)
}

/// Returns the schedule of a call, with the times in the remaining fields.
async fn new_schedule(site: &Site, name: &str, call: NamedCall, mut body: Fields) -> Result<NewSchedule, HttpError> {
    let missed =
        body.parse("missed", |text| one_of(text, MissedRunPolicy::ALL, MissedRunPolicy::as_str))?.unwrap_or_default();
    let overlap =
        body.parse("overlap", |text| one_of(text, OverlapPolicy::ALL, OverlapPolicy::as_str))?.unwrap_or_default();
    let (group, recurrence) = (body.take("group")?, body.read(recurrence)?);
    let definition = site.definition(&call.task).await?;
    let task = definition.scheduled(calls::new_task(site, &definition, call)?, group)?;
    Ok(NewSchedule::from_task(name, recurrence, task)?.missed(missed).overlap(overlap))
}

fn recurrence(it: &mut Fields) -> Result<Recurrence, HttpError> {
    match (it.take::<String>("cron")?, it.take::<String>("tz")?, it.parse("every", duration)?) {
        (Some(cron), zone, None) => {
            Recurrence::cron(&cron, zone.as_deref().unwrap_or(Timing::UTC)).map_err(|error| invalid("cron", error))
        }
        (None, None, Some(every)) => Recurrence::every(every).map_err(|error| invalid("every", error)),
        _ => Err(invalid("cron", "send either `cron` with an optional `tz`, or `every`")),
    }
}

fn one_of<T: Copy, const N: usize>(text: &str, all: [T; N], name: fn(T) -> &'static str) -> Result<T, String> {
    all.into_iter()
        .find(|it| name(*it) == text)
        .ok_or_else(|| format!("write one of {}", suggest::list(&all.map(name))))
}
