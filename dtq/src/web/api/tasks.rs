//! Routes that read tasks.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use serde::Deserialize;
use serde_json::{Value, json};

use super::lists::{Position, limit, of_list, page};
use super::waits::{waiting, waits};
use crate::client::objects;
use crate::client::unknown_tasks::waits_for_worker;
use crate::internal::times::when;
use crate::store::TaskQuery;
use crate::types::{ListOrder, ParseTaskIdError, Record, Status, TaskFilter, TaskId, TaskSummary, raw_json};
use crate::web::extract::{OneTask, Params, Part, Reply, Shared, parsed};
use crate::web::problem::Problem;
use crate::web::{Access, Role, Site};

/// The statuses of a list of tasks without the parameter `status`.
const UNFINISHED: [Status; 4] = [Status::Running, Status::Queued, Status::Retrying, Status::Pending];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TaskParams {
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

pub(super) async fn list(State(site): Shared, Params(it): Params<TaskParams>) -> Reply {
    let (client, limit) = (&site.client, limit(it.limit)?);
    let now = client.store().describe().await?.now;
    let time = |name, text: &Option<String>| parsed(name, text.as_ref(), |text| Ok(when(text)?.by(now)));
    let statuses = |text: &str| text.split(',').map(str::parse::<Status>).collect::<Result<Vec<_>, _>>();
    let statuses = parsed("status", it.status.as_ref(), statuses)?.unwrap_or_else(|| UNFINISHED.to_vec());
    // Redis has no list of finished tasks, so that the store looks at all keys.
    let reads_much = statuses.iter().any(|status| status.is_terminal());
    let _alone = if reads_much { Some(site.reads_much.lock().await) } else { None };
    let filter = TaskFilter {
        enqueued_from: time("enqueued_from", &it.enqueued_from)?,
        enqueued_before: time("enqueued_before", &it.enqueued_before)?,
        finished_from: time("finished_from", &it.finished_from)?,
        finished_before: time("finished_before", &it.finished_before)?,
        task: it.task,
        older_than: None,
        text: None,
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
pub(super) struct TaskWait {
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

pub(super) async fn one(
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

pub(super) async fn result(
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
