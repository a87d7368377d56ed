//! Routes that change nothing. Their objects are those of `--json`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{FromRequestParts, Path, Query, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::SemaphorePermit;

use super::access::{Access, Role, only};
use super::problem::Problem;
use super::{Ready, Site, metrics};
use crate::client::overview::Overview;
use crate::client::unknown_tasks::waits_for_worker;
use crate::client::{Client, objects, problems};
use crate::internal::times::{duration, when};
use crate::store::{DeadLetterQuery, EventQuery, StoreError, TaskQuery};
use crate::types::{
    DeadLetterFilter, EventCursor, ListOrder, ParseTaskIdError, QueueName, Record, Status, TaskFilter, TaskId,
    TaskSummary, raw_json,
};

/// The number of items on a page without a `limit`, and the maximum.
const PAGE: usize = 50;
const MOST: usize = 500;

/// How long a request may wait for the end of a task, or for events. Many proxies end a request after a minute.
const LONGEST_WAIT: Duration = Duration::from_secs(50);

/// How long the store may take for a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The statuses of a list of tasks without the parameter `status`.
const UNFINISHED: [Status; 4] = [Status::Running, Status::Queued, Status::Retrying, Status::Pending];

type Shared = State<Arc<Site>>;
type Reply = Result<Response, Problem>;

pub(super) fn routes() -> Router<Arc<Site>> {
    let of_readers = Router::new()
        .route("/status", get(status))
        .route("/queues", get(queues))
        .route("/queues/{queue}", get(queue))
        .route("/tasks", get(tasks))
        .route("/dead-letters", get(dead_letters))
        .route("/schedules", get(schedules))
        .route("/workers", get(workers))
        .route("/events", get(events))
        .route("/audit", get(audit))
        .route_layer(from_fn_with_state(Role::READERS, only));
    // The texts have addresses and errors of the store.
    let of_operators = Router::new().route("/doctor", get(doctor));
    let of_operators = of_operators.route_layer(from_fn_with_state(&[Role::Operate][..], only));
    of_readers.merge(of_operators).route("/tasks/{id}", get(task)).route("/tasks/{id}/result", get(result))
}

/// The parameters of a request. Unknown ones are an error, because a misspelled filter would show too much.
struct Params<T>(T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Params<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let read = Query::from_request_parts(parts, state).await;
        read.map(|Query(params)| Self(params)).map_err(|error: QueryRejection| Problem::invalid(error.body_text()))
    }
}

/// A part of the path. An application may have parameters of its own before it.
struct Part<T>(T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Part<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let read = Path::from_request_parts(parts, state).await;
        read.map(|Path(part)| Self(part)).map_err(|error: PathRejection| Problem::invalid(error.body_text()))
    }
}

#[derive(Deserialize)]
struct OneQueue {
    queue: String,
}

#[derive(Deserialize)]
struct OneTask {
    id: String,
}

/// Parses a parameter that may be missing.
fn parsed<T>(
    name: &str,
    text: Option<&String>,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<Option<T>, Problem> {
    text.map(|text| parse(text)).transpose().map_err(|error| Problem::invalid(format!("{name}: {error}")))
}

fn queue_name(text: &str) -> Result<QueueName, String> {
    QueueName::new(text).map_err(|error| error.to_string())
}

fn limit(given: Option<usize>) -> Result<usize, Problem> {
    match given.unwrap_or(PAGE) {
        limit @ 1..=MOST => Ok(limit),
        _ => Err(Problem::invalid(format!("limit: write a number from 1 to {MOST}"))),
    }
}

fn waits(text: Option<&String>) -> Result<Duration, Problem> {
    Ok(parsed("wait", text, duration)?.unwrap_or_default().min(LONGEST_WAIT))
}

/// Returns the permit of a request that waits.
fn waiting(site: &Site) -> Result<SemaphorePermit<'_>, Problem> {
    site.waits.try_acquire().map_err(|_| Problem::unavailable("too many requests wait already: ask without `wait`"))
}

/// A page of a list. `next` is the parameter `after` of the next page.
fn page(items: &[impl Serialize], next: Option<String>) -> Response {
    #[derive(Serialize)]
    struct Page<'a, T> {
        items: &'a [T],
        next: Option<String>,
    }
    Json(Page { items, next }).into_response()
}

/// Converts the error of a list. The stores cannot read a position that they did not write.
fn of_list(error: StoreError, after: Option<&String>) -> Problem {
    match error {
        StoreError::Corrupt { detail, .. } if after.is_some() => Problem::invalid(format!("after: {detail}")),
        error => error.into(),
    }
}

/// A position in the list of one queue, or in the lists of all queues, which follow each other. As text: the queue, a space,
/// and the position in its list.
struct Position {
    queue: QueueName,
    within: Option<String>,
    next_queue: Option<QueueName>,
}

impl Position {
    /// Returns `None` if there is no queue.
    async fn find(client: &Client, queue: Option<&String>, after: Option<&String>) -> Result<Option<Self>, Problem> {
        let read = |text: &str| {
            let (queue, within) = text.split_once(' ').ok_or("send the `next` of the page before")?;
            Ok((queue_name(queue)?, Some(within.to_owned()).filter(|within| !within.is_empty())))
        };
        let (reached, within) = parsed("after", after, read)?.unzip();
        let mut queues = chosen(client, queue).await?;
        queues.sort();
        let mut queues = queues.into_iter().skip_while(|queue| reached.as_ref().is_some_and(|reached| queue < reached));
        let found = queues.next().map(|queue| (queue, queues.next()));
        Ok(found.map(|(queue, next_queue)| Self { queue, within: within.flatten(), next_queue }))
    }

    /// Returns the position after a page. `within`: the next page of the same queue.
    fn after(self, within: Option<String>) -> Option<String> {
        let (queue, within) = match within {
            Some(within) => (self.queue, within),
            None => (self.next_queue?, String::new()),
        };
        Some(format!("{queue} {within}"))
    }
}

async fn status(State(site): Shared, Extension(access): Extension<Access>) -> Reply {
    let _alone = site.reads_much.lock().await;
    let mut overview = Overview::read(&site.client).await?.object();
    if access.role() == Role::Read {
        overview["store"]["address"] = Value::Null;
    }
    Ok(Json(overview).into_response())
}

async fn queues(State(site): Shared) -> Reply {
    let mut items = Vec::new();
    for queue in site.client.queues().await? {
        items.push(objects::queue(&queue, &site.client.queue(&queue).stats().await?));
    }
    Ok(page(&items, None))
}

async fn queue(State(site): Shared, Part(it): Part<OneQueue>) -> Reply {
    let name = queue_name(&it.queue).map_err(Problem::invalid)?;
    if !site.client.queues().await?.contains(&name) {
        return Err(Problem::not_found(format!("no task was ever enqueued in the queue {name}")));
    }
    let queue = site.client.queue(&name);
    let mut object = objects::queue(&name, &queue.stats().await?);
    object["limits"] = objects::limits(&name, &queue.limits().await?);
    Ok(Json(object).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TaskParams {
    queue: Option<String>,
    /// Separated by commas.
    status: Option<String>,
    task: Option<String>,
    enqueued_from: Option<String>,
    enqueued_before: Option<String>,
    finished_from: Option<String>,
    finished_before: Option<String>,
    #[serde(default)]
    newest_first: bool,
    after: Option<String>,
    limit: Option<usize>,
}

async fn tasks(State(site): Shared, Params(it): Params<TaskParams>) -> Reply {
    let (client, limit) = (&site.client, limit(it.limit)?);
    let now = client.store().describe().await?.now;
    let time = |name, text: &Option<String>| parsed(name, text.as_ref(), |text| Ok(when(text)?.by(now)));
    let statuses = |text: &str| text.split(',').map(str::parse::<Status>).collect::<Result<Vec<_>, _>>();
    let statuses = parsed("status", it.status.as_ref(), statuses)?.unwrap_or_else(|| UNFINISHED.to_vec());
    // Redis has no list of finished tasks, so that the store looks at all keys.
    let reads_much = statuses.iter().any(|status| status.is_terminal());
    let _alone = if reads_much { Some(site.reads_much.lock().await) } else { None };
    let filter = TaskFilter {
        text: None,
        enqueued_from: time("enqueued_from", &it.enqueued_from)?,
        enqueued_before: time("enqueued_before", &it.enqueued_before)?,
        finished_from: time("finished_from", &it.finished_from)?,
        finished_before: time("finished_before", &it.finished_before)?,
        task: it.task,
        older_than: None,
    };
    let Some(at) = Position::find(client, it.queue.as_ref(), it.after.as_ref()).await? else {
        return Ok(page(&[] as &[Value], None));
    };
    let order = if it.newest_first { ListOrder::NewestFirst } else { ListOrder::default() };
    let query = TaskQuery { queue: at.queue.clone(), statuses, filter, order, after: at.within.clone(), limit };
    let found = client.store().list(query).await.map_err(|error| of_list(error, at.within.as_ref()))?;
    let workers = client.workers().await?;
    let object = |task: &TaskSummary| objects::task(task, waits_for_worker(&workers, task));
    Ok(page(&found.tasks.iter().map(object).collect::<Vec<_>>(), at.after(found.next)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DeadLetterParams {
    queue: Option<String>,
    task: Option<String>,
    kind: Option<String>,
    saying: Option<String>,
    older_than: Option<String>,
    newer_than: Option<String>,
    after: Option<String>,
    limit: Option<usize>,
}

async fn dead_letters(State(site): Shared, Params(it): Params<DeadLetterParams>) -> Reply {
    let (client, limit) = (&site.client, limit(it.limit)?);
    let filter = DeadLetterFilter {
        kind: parsed("kind", it.kind.as_ref(), str::parse)?,
        older_than: parsed("older_than", it.older_than.as_ref(), duration)?,
        newer_than: parsed("newer_than", it.newer_than.as_ref(), duration)?,
        task: it.task,
        text: it.saying,
    };
    let Some(at) = Position::find(client, it.queue.as_ref(), it.after.as_ref()).await? else {
        return Ok(page(&[] as &[Value], None));
    };
    let query =
        DeadLetterQuery { queue: at.queue.clone(), filter, order: Default::default(), after: at.within.clone(), limit };
    let found = client.store().dead_letters(query).await.map_err(|error| of_list(error, at.within.as_ref()))?;
    Ok(page(&found.letters.iter().map(objects::dead_letter).collect::<Vec<_>>(), at.after(found.next)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TaskWait {
    wait: Option<String>,
}

/// Returns a task when it is finished, or after the wait.
async fn find(site: &Site, it: &OneTask, wait: &TaskWait) -> Result<(TaskId, Record), Problem> {
    let id: TaskId = it.id.parse().map_err(|error: ParseTaskIdError| Problem::invalid(error.to_string()))?;
    let wait = waits(wait.wait.as_ref())?;
    let _permit = if wait.is_zero() { None } else { Some(waiting(site)?) };
    match site.client.get_after(&id, wait).await? {
        Some(record) => Ok((id, record)),
        None => Err(Problem::not_found("the task never existed, or its retention is over")),
    }
}

async fn task(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneTask>,
    Params(wait): Params<TaskWait>,
) -> Reply {
    let (id, mut record) = find(&site, &it, &wait).await?;
    if access.role() == Role::Read {
        record.payload = "null".into();
        (record.result, record.checkpoint, record.log) = (None, None, Vec::new());
    }
    let steps = site.client.steps(&id).await?;
    Ok(Json(objects::record(&record, &steps)).into_response())
}

async fn result(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Part(it): Part<OneTask>,
    Params(wait): Params<TaskWait>,
) -> Reply {
    access.needs(&[Role::Submit, Role::Operate])?;
    let (_, record) = find(&site, &it, &wait).await?;
    match record.status {
        Status::Succeeded => Ok(Json(record.result.as_deref().map(raw_json)).into_response()),
        status if !status.is_terminal() => {
            Ok((StatusCode::ACCEPTED, Json(json!({ "status": status }))).into_response())
        }
        status => {
            let failure = record.attempts.last().map(|attempt| format!(": {}", attempt.failure)).unwrap_or_default();
            Err(Problem::conflict(format!("the task has the status {status}{failure}")))
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QueueParams {
    queue: Option<String>,
    limit: Option<usize>,
}

/// Returns one queue, or all.
async fn chosen(client: &Client, queue: Option<&String>) -> Result<Vec<QueueName>, Problem> {
    match parsed("queue", queue, queue_name)? {
        Some(queue) => Ok(vec![queue]),
        None => Ok(client.queues().await?),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScheduleParams {
    queue: Option<String>,
}

async fn schedules(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Params(it): Params<ScheduleParams>,
) -> Reply {
    let mut found = Vec::new();
    for queue in chosen(&site.client, it.queue.as_ref()).await? {
        found.extend(site.client.queue(&queue).schedules().await?);
    }
    if access.role() == Role::Read {
        found.iter_mut().for_each(|info| info.schedule.spec.payload = "null".into());
    }
    Ok(page(&found.iter().map(objects::schedule).collect::<Vec<_>>(), None))
}

async fn workers(State(site): Shared) -> Reply {
    Ok(page(&site.client.workers().await?.iter().map(objects::worker).collect::<Vec<_>>(), None))
}

/// Manual actions, newest first.
async fn audit(State(site): Shared, Params(it): Params<QueueParams>) -> Reply {
    let limit = limit(it.limit)?;
    let entries = site.client.latest_actions(&chosen(&site.client, it.queue.as_ref()).await?, limit).await?;
    Ok(page(&entries.iter().map(objects::audit_entry).collect::<Vec<_>>(), None))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EventParams {
    queue: Option<String>,
    after: Option<String>,
    wait: Option<String>,
    limit: Option<usize>,
}

async fn events(State(site): Shared, Params(it): Params<EventParams>) -> Reply {
    let queues = chosen(&site.client, it.queue.as_ref()).await?;
    let after = it.after.as_ref().map(EventCursor::from_text).unwrap_or_default();
    let query = EventQuery { queues, after, limit: limit(it.limit)?, wait: waits(it.wait.as_ref())? };
    let _permit = if query.wait.is_zero() { None } else { Some(waiting(&site)?) };
    let found = site.client.events(query).await.map_err(|error| of_list(error, it.after.as_ref()))?;
    let next = found.next.as_str().to_owned();
    Ok(page(&found.events.iter().map(objects::event).collect::<Vec<_>>(), Some(next)))
}

async fn doctor(State(site): Shared) -> Reply {
    let _alone = site.reads_much.lock().await;
    let found = problems::find(&site.client, None, "dtq").await;
    Ok(page(&found.iter().map(objects::check).collect::<Vec<_>>(), None))
}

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
