//! Search: leads to a task by its id or key, to a queue, or to the tasks of a group or a filter.

use axum::response::{IntoResponse, Redirect, Response};
use dtq_core::types::{MAX_KEY_LEN, TaskId, TaskSummary};
use dtq_runtime::admin::TaskFilter;

use super::tasks::table;
use crate::common::queues::find_by_key;
use crate::web::dashboard::fields::{queue_link, task_link, tasks_link};
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

/// Serves the search of the header and the filter of the page Tasks. Phones show only the second.
pub(in crate::web::dashboard) async fn find(visit: &Visit) -> Result<Response, HttpError> {
    let text = visit.fields.text("q");
    let link = match link_by_name(visit, text) {
        Some(link) => link,
        None => match with_key(visit, text).await?.as_slice() {
            [] => tasks_link(&of_group(visit, text).await?.unwrap_or_else(|| text.to_owned())),
            [id] => task_link(id),
            several => return Ok(visit.render(list(visit, several).await?).into_response()),
        },
    };
    Ok(Redirect::to(&link).into_response())
}

/// Returns the link for a task id, a queue name or a task name.
fn link_by_name(visit: &Visit, text: &str) -> Option<String> {
    let overview = visit.overview();
    if let Ok(id) = text.parse() {
        return Some(task_link(&id));
    }
    if let Some(queue) = overview.queues.iter().find(|queue| queue.name.as_str() == text) {
        return Some(queue_link(&queue.name));
    }
    let is_task_name = overview.workers.iter().flat_map(|worker| &worker.tasks).any(|name| name == text);
    if is_task_name { Some(tasks_link(&format!("task:{text}"))) } else { None }
}

/// Returns the tasks of all queues that have this text as their key.
async fn with_key(visit: &Visit, text: &str) -> Result<Vec<TaskId>, HttpError> {
    // Keys are built from arguments, which a reader could guess.
    if !visit.is_operator() || is_filter(text) || text.len() > MAX_KEY_LEN {
        return Ok(Vec::new());
    }
    let client = visit.client();
    let queues: Vec<_> = visit.overview().queues.iter().map(|queue| queue.name.clone()).collect();
    Ok(find_by_key(&client, &queues, text, None).await?.into_keys().flatten().collect())
}

/// Returns the filter for a group with this name, if it has a task.
pub(super) async fn of_group(visit: &Visit, text: &str) -> Result<Option<String>, HttpError> {
    if is_filter(text) || text.len() > MAX_KEY_LEN {
        return Ok(None);
    }
    let _permit = visit.site.search_permits.try_acquire(&visit.access)?;
    let tasks = visit.client().tasks().group(text);
    Ok(tasks.page(None, 1).await?.tasks.first().map(|_| tasks.filter().to_string()))
}

/// Any other text searches the payloads.
fn is_filter(text: &str) -> bool {
    text.parse::<TaskFilter>().is_ok_and(|filter| !filter.reveals_payloads())
}

async fn list(visit: &Visit, ids: &[TaskId]) -> Result<Page, HttpError> {
    let client = visit.client();
    let mut tasks = Vec::new();
    for id in ids {
        tasks.extend(client.get(id).await?.as_ref().map(TaskSummary::from));
    }
    Ok(Page { is_live: false, ..Page::new("Tasks", "Tasks with this key", table(visit, &tasks)) })
}
