//! Routes of schedules.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use dtq_core::internal::canonical::text_hash;
use dtq_core::internal::ids::unique_id;
use dtq_core::internal::suggest;
use dtq_core::internal::times::{TimeBound, duration};
use dtq_core::schedule::{Recurrence, RecurrenceError};
use dtq_core::types::{MissedRunPolicy, OverlapPolicy, QueueName, ScheduleId, Timing};
use dtq_runtime::admin::enqueue_by_name::NamedCall;
use dtq_runtime::admin::unavailable::Unavailable;
use dtq_runtime::client::{NewSchedule, ScheduleError, Schedules};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::body::Body;
use super::calls::{CallFields, ScheduleOptionFields};
use super::fields::{Fields, invalid, parse_field};
use super::lists::{Page, selected_queues};
use super::request::{Reason, request_body};
use crate::common::periods::Preview;
use crate::common::queues::schedule_page;
use crate::views::{BackfillView, PeriodView, RecentRunView, RemovedScheduleView, ScheduleRunView, ScheduleView};
use crate::web::errors::HttpError;
use crate::web::extract::{Caller, HandlerResult, SchedulePath, SiteState, parse_param};
use crate::web::{Access, Site};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ListParams {
    /// Only this queue. Defaults to all queues.
    #[param(value_type = Option<QueueName>)]
    queue: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
}

request_body! {
    struct AddScheduleRequest {
        name: NameField,
        change: ChangeScheduleRequest,
    }
}

request_body! {
    struct ChangeScheduleRequest {
        call: CallFields,
        options: ScheduleOptionFields,
        timing: TimingFields,
        reason: Reason,
    }
}

request_body! {
    struct BackfillRequest {
        range: RangeFields,
        reason: Reason,
    }
}

request_body! {
    struct RunRequest {
        again: AgainField,
        reason: Reason,
    }
}

request_body! {
    struct ResumeRequest {
        skip: SkipField,
        reason: Reason,
    }
}

#[derive(Deserialize, ToSchema)]
struct RangeFields {
    /// The first day, in the schedule's zone. It can also be a time, or an age such as `7d`.
    from: String,
    /// The last day, a time or an age.
    to: String,
    /// Also runs the periods that have already had a task.
    again: Option<bool>,
    /// Leave it out to see the periods, and then send the one from that reply to run them. A request that is repeated
    /// with it runs no period twice.
    confirmation: Option<String>,
}

#[derive(Deserialize, ToSchema)]
struct AgainField {
    /// Runs the last complete period even if it has already had a task.
    again: Option<bool>,
}

#[derive(Deserialize, ToSchema)]
struct SkipField {
    /// Skips the periods that the schedule owes.
    skip_owed: Option<bool>,
}

/// What a backfill would run.
#[derive(Serialize, ToSchema)]
struct BackfillPreview {
    count: usize,
    periods: Vec<PeriodView>,
    /// The number of periods in the range that have already had a task.
    have_run: usize,
    /// Send this with the same request to run the periods. It is `null` if there are none.
    confirmation: Option<String>,
}

#[derive(Deserialize, ToSchema)]
struct NameField {
    /// The schedule's name, which must be unique in its queue.
    #[schema(pattern = "^[A-Za-z0-9_][A-Za-z0-9_.:-]*$", max_length = 64)]
    name: String,
}

#[derive(Deserialize, ToSchema)]
struct TimingFields {
    /// A cron expression, such as `30 2 * * *`.
    cron: Option<String>,
    /// The time zone of `cron`.
    tz: Option<String>,
    /// An interval instead of `cron`.
    #[schema(examples("10m"))]
    every: Option<String>,
    #[schema(value_type = Option<MissedRunPolicy>)]
    missed: Option<String>,
    #[schema(value_type = Option<OverlapPolicy>)]
    overlap: Option<String>,
}

/// Lists schedules, ordered by queue and name.
#[utoipa::path(
    get,
    path = "/schedules",
    operation_id = "listSchedules",
    params(ListParams),
    responses((status = 200, body = Page<ScheduleView>))
)]
pub(super) async fn list(State(site): SiteState, params: Fields) -> HandlerResult {
    let ListParams { queue, after } = params.into_request()?;
    let after =
        parse_param("after", after.as_ref(), |text| text.parse::<ScheduleId>().map_err(|error| error.to_string()))?;
    let mut unavailable = Unavailable::default();
    let (schedules, next) =
        schedule_page(&site.client, &selected_queues(queue.as_ref())?, after.as_ref(), &mut unavailable).await?;
    let page = Page::new(schedules.iter().map(ScheduleView::new)).followed_by(next.map(|id| id.to_string()));
    Ok(page.without(&unavailable).into_response())
}

/// Returns a schedule.
#[utoipa::path(
    get,
    path = "/schedules/{id}",
    operation_id = "getSchedule",
    params(SchedulePath),
    responses((status = 200, body = ScheduleView))
)]
pub(super) async fn one(State(site): SiteState, path: SchedulePath) -> HandlerResult {
    show(&site, path.id()?).await
}

/// Lists the recent runs of a schedule, the latest period first.
#[utoipa::path(
    get,
    path = "/schedules/{id}/runs",
    operation_id = "listScheduleRuns",
    params(SchedulePath),
    responses((status = 200, body = Page<RecentRunView>))
)]
pub(super) async fn runs(State(site): SiteState, path: SchedulePath) -> HandlerResult {
    let id = path.id()?;
    let runs = site.client.schedules().recent(&id).await?;
    let info = site.client.schedules().get(&id).await?.ok_or(ScheduleError::NotFound(id))?;
    Ok(Page::new(runs.iter().map(|run| RecentRunView::new(&info, run))).into_response())
}

/// Adds a schedule.
#[utoipa::path(
    post,
    path = "/schedules",
    operation_id = "addSchedule",
    request_body(
        content = AddScheduleRequest,
        example = json!({"name": "nightly", "task": "report", "cron": "30 2 * * *"})
    ),
    responses((status = 200, body = ScheduleView), (status = 409, description = "A schedule with this name \
        already exists."))
)]
pub(super) async fn add(Caller(site, access): Caller, Body(body): Body) -> HandlerResult {
    let AddScheduleRequest { name, change: request } = body.into_request()?;
    let schedule =
        request.schedule(&site, &name.name, request.call.parse(&site, request.options.overrides.clone())?).await?;
    let id = schedules_for(&site, &access, request.reason).add(schedule).await?;
    show(&site, id).await
}

/// Replaces a schedule.
#[utoipa::path(
    put,
    path = "/schedules/{id}",
    operation_id = "changeSchedule",
    params(SchedulePath),
    request_body(
        content = ChangeScheduleRequest,
        example = json!({"task": "report", "every": "12h"})
    ),
    responses(
        (status = 200, body = ScheduleView),
        (status = 409, description = "The schedule is declared in code."),
    )
)]
pub(super) async fn change(Caller(site, access): Caller, path: SchedulePath, Body(body): Body) -> HandlerResult {
    let id = path.id()?;
    let request: ChangeScheduleRequest = body.into_request()?;
    let mut call = request.call.parse(&site, request.options.overrides.clone())?;
    if call.overrides.queue.get_or_insert_with(|| id.queue().to_string()) != id.queue().as_str() {
        return Err(invalid("queue", "a schedule cannot move to another queue: remove it and add a new one"));
    }

    let schedule = request.schedule(&site, id.name(), call).await?;
    schedules_for(&site, &access, request.reason).change(schedule).await?;
    show(&site, id).await
}

/// Removes a schedule.
#[utoipa::path(
    delete,
    path = "/schedules/{id}",
    operation_id = "removeSchedule",
    params(SchedulePath, ("reason" = Option<String>, Query, description = "The reason, for the audit log.")),
    responses(
        (status = 200, body = RemovedScheduleView),
        (status = 409, description = "The schedule is declared in code."),
    )
)]
pub(super) async fn remove(Caller(site, access): Caller, path: SchedulePath, params: Fields) -> HandlerResult {
    let id = path.id()?;
    schedules_for(&site, &access, params.into_request()?).remove(&id).await?;
    Ok(Json(RemovedScheduleView::new(&id)).into_response())
}

/// Pauses a schedule.
#[utoipa::path(
    post,
    path = "/schedules/{id}/pause",
    operation_id = "pauseSchedule",
    params(SchedulePath),
    request_body = Option<Reason>,
    responses((status = 200, body = ScheduleView))
)]
pub(super) async fn pause(Caller(site, access): Caller, path: SchedulePath, Body(body): Body) -> HandlerResult {
    let id = path.id()?;
    schedules_for(&site, &access, body.into_request()?).pause(&id).await?;
    show(&site, id).await
}

/// Resumes a schedule. The periods that it owes start, unless the request skips them.
#[utoipa::path(
    post,
    path = "/schedules/{id}/resume",
    operation_id = "resumeSchedule",
    params(SchedulePath),
    request_body = Option<ResumeRequest>,
    responses((status = 200, body = ScheduleView))
)]
pub(super) async fn resume(Caller(site, access): Caller, path: SchedulePath, Body(body): Body) -> HandlerResult {
    let id = path.id()?;
    let ResumeRequest { skip, reason } = body.into_request()?;
    schedules_for(&site, &access, reason).skip_owed(skip.skip_owed == Some(true)).resume(&id).await?;
    show(&site, id).await
}

/// Runs a schedule now, or its last complete period, without changing its next run.
#[utoipa::path(
    post,
    path = "/schedules/{id}/run",
    operation_id = "runSchedule",
    params(SchedulePath),
    request_body = Option<RunRequest>,
    responses((status = 200, body = ScheduleRunView))
)]
pub(super) async fn run(Caller(site, access): Caller, path: SchedulePath, Body(body): Body) -> HandlerResult {
    let id = path.id()?;
    let RunRequest { again, reason } = body.into_request()?;
    let task = schedules_for(&site, &access, reason).again(again.again == Some(true)).run_now(&id).await?;
    Ok(Json(ScheduleRunView::new(&id, task.id())).into_response())
}

/// Shows the periods of a past range, or runs them.
#[utoipa::path(
    post,
    path = "/schedules/{id}/backfill",
    operation_id = "backfillSchedule",
    params(SchedulePath),
    request_body(content = BackfillRequest, example = json!({"from": "7d", "to": "0s"})),
    responses(
        (status = 200, body = BackfillView),
        (status = 428, body = BackfillPreview, description = "Nothing was enqueued: the request has no confirmation."),
    )
)]
pub(super) async fn backfill(Caller(site, access): Caller, path: SchedulePath, Body(body): Body) -> HandlerResult {
    let id = path.id()?;
    let BackfillRequest { range, reason } = body.into_request()?;
    let time = |name, text: &str| text.parse::<TimeBound>().map_err(|error| invalid(name, error));
    let (from, to) = (time("from", &range.from)?, time("to", &range.to)?);
    let again = range.again == Some(true);
    let schedules = schedules_for(&site, &access, reason).again(again);
    // A confirmation has a hash of the request, the range that was shown, and a random id.
    let request = format!("{:x}", text_hash(format!(r#"["{id}","{from}","{to}",{again}]"#).as_bytes()));
    let Some(confirmation) = range.confirmation else {
        let preview = Preview::read(&schedules, &id, (from, to), again).await?;
        let confirmation = preview.range.map(|range| format!("{request}/{range}/{}", unique_id()));
        let periods = Vec::from_iter(preview.periods.iter().map(|period| PeriodView::new(&preview.info, *period)));
        let preview = BackfillPreview { count: periods.len(), periods, have_run: preview.have_run, confirmation };
        return Ok((StatusCode::PRECONDITION_REQUIRED, Json(preview)).into_response());
    };
    let (from, to) = match Vec::from_iter(confirmation.split('/'))[..] {
        [hash, from, to, _] if hash == request => (time("confirmation", from)?, time("confirmation", to)?),
        _ => return Err(invalid("confirmation", "it is not for this request: leave it out to get the right one")),
    };
    let tasks = schedules.request_id(confirmation).backfill(&id, from, to).await?;
    Ok(Json(BackfillView::new(&id, tasks)).into_response())
}

fn schedules_for(site: &Site, access: &Access, reason: Reason) -> Schedules {
    site.client_for(access).schedules().reason(reason)
}

async fn show(site: &Site, id: ScheduleId) -> HandlerResult {
    let owed = site.client.schedules().owed(&id).await.unwrap_or_default();
    let info = site.client.schedules().get(&id).await?.ok_or(ScheduleError::NotFound(id))?;
    Ok(Json(ScheduleView::new(&info).owing(&owed)).into_response())
}

impl ChangeScheduleRequest {
    async fn schedule(&self, site: &Site, name: &str, call: NamedCall) -> Result<NewSchedule, HttpError> {
        let TimingFields { missed, overlap, .. } = &self.timing;
        let missed = parse_field("missed", missed.as_deref(), |text| {
            one_of(text, MissedRunPolicy::ALL, MissedRunPolicy::as_str)
        })?;
        let overlap =
            parse_field("overlap", overlap.as_deref(), |text| one_of(text, OverlapPolicy::ALL, OverlapPolicy::as_str))?;
        let recurrence = self.timing.recurrence()?;

        let definition = site.definition(&call.task).await?;
        let task = definition.resolve_scheduled(&site.client, call)?;
        Ok(NewSchedule::from_task(name, recurrence, task)?
            .period_argument(definition.period_argument.clone())
            .missed(missed.unwrap_or_default())
            .overlap(overlap.unwrap_or_default()))
    }
}

impl TimingFields {
    fn recurrence(&self) -> Result<Recurrence, HttpError> {
        match (&self.cron, self.tz.as_deref(), parse_field("every", self.every.as_deref(), duration)?) {
            (Some(cron), zone, None) => {
                Recurrence::cron(cron, zone.unwrap_or(Timing::UTC)).map_err(|error| match error {
                    RecurrenceError::Zone(_) => invalid("tz", error),
                    _ => invalid("cron", error),
                })
            }
            (None, None, Some(every)) => Recurrence::every(every).map_err(|error| invalid("every", error)),
            _ => Err(invalid("cron", "send either `cron` with an optional `tz`, or `every`")),
        }
    }
}

fn one_of<T: Copy, const N: usize>(text: &str, all: [T; N], name: fn(T) -> &'static str) -> Result<T, String> {
    all.into_iter()
        .find(|value| name(*value).eq_ignore_ascii_case(text))
        .ok_or_else(|| format!("expected one of {}", suggest::list(&all.map(name))))
}
