//! Search: leads to a task by its id or idempotency key, to a queue, or to a list of tasks.

use axum::response::Redirect;

use crate::client::overview::read_each;
use crate::types::MAX_KEY;
use crate::web::dashboard::fields::{queue_link, task_link, tasks_link};
use crate::web::dashboard::filter::Filter;
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

/// Serves the search of the header and the filter of the page Tasks. Phones show only the second.
pub(in crate::web::dashboard) async fn find(visit: &Visit) -> Result<Redirect, HttpError> {
    Ok(Redirect::to(&target(visit, visit.fields.text("q")).await?))
}

async fn target(visit: &Visit, text: &str) -> Result<String, HttpError> {
    let (overview, client) = (visit.overview(), &visit.client());
    if let Ok(id) = text.parse() {
        return Ok(task_link(&id));
    }
    if let Some(queue) = overview.queues.iter().find(|queue| queue.name.as_str() == text) {
        return Ok(queue_link(&queue.name));
    }
    if overview.workers.iter().flat_map(|worker| &worker.tasks).any(|name| name == text) {
        return Ok(tasks_link(&format!("task:{text}")));
    }
    let is_filter = Filter::parse(text, visit.now()).is_ok_and(|filter| filter.tasks.text.is_none());
    if !is_filter && text.len() <= MAX_KEY {
        let found = read_each(&overview.queues, |queue| client.store().find_by_key(&queue.name, text)).await;
        if let Some(id) = found.into_iter().find_map(Result::transpose).transpose()? {
            return Ok(task_link(&id));
        }
    }
    Ok(tasks_link(text))
}
