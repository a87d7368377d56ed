//! Lists the tasks that have one queue and status.

use dtq_core::store::remote::{Fields, Request};
use dtq_core::store::{ListOrder, ListedTasks, Result, StoreError, TaskQuery};
use dtq_core::types::{Status, Timestamp};
use serde_json::json;

use crate::RedisStore;
use crate::task_format;

/// The first call reads as many tasks as the page needs, and each further call doubles the total. If none of them has
/// matched, the next call reads the rest.
pub(super) async fn list(store: &RedisStore, query: &TaskQuery) -> Result<ListedTasks> {
    if let Some(cursor) = &query.after
        && !is_cursor(query.status, cursor)
    {
        return Err(StoreError::InvalidCursor(cursor.clone()));
    }

    let mut page = ListedTasks { tasks: Vec::new(), next: query.after.clone(), now: Timestamp::default() };
    let mut examined = 0;
    while examined < query.max_scan {
        let wanted = if examined > 0 && page.tasks.is_empty() { usize::MAX } else { query.limit.max(examined) };
        let count = wanted.clamp(1, query.max_scan - examined);
        let request = Request::in_queue("list", &query.queue).with(json!({
            "status": query.status,
            "after": page.next,
            "count": count,
            "name": query.name,
            "group": query.group,
            "only_unfinished_sagas": query.only_unfinished_sagas,
            "newest_first": query.order == ListOrder::NewestFirst,
        }));
        store.call(&request).await?.read("the tasks", |reply| add_matches(&mut page, query, reply))?;
        examined += count;
        if page.next.is_none() || page.tasks.len() >= query.limit {
            break;
        }
    }
    Ok(page)
}

/// Adds the matching tasks of a reply to the page, until that is full.
fn add_matches(page: &mut ListedTasks, query: &TaskQuery, reply: Fields<'_>) -> Option<()> {
    page.now = reply.time("now")?;
    page.next = reply.get("next");
    let mut rows = reply.list("tasks");
    while let Some(row) = rows.next() {
        // Another program may have added a dead letter without an id.
        let Some(id) = row.text("id").and_then(|id| task_format::task_id(&query.queue, id)) else { continue };
        let Some(task) = task_format::summary(&id, &row.attachment("summary")?) else {
            tracing::warn!(task_id = %id, "task left out of a listing: its record is damaged");
            continue;
        };
        if (query.predicate)(&task, page.now) {
            page.tasks.push(task);
        }
        if page.tasks.len() >= query.limit && rows.next().is_some() {
            // The next page reads the remaining rows again.
            page.next = Some(row.get("position")?);
            break;
        }
    }
    Some(())
}

/// Returns true if a text is a valid position in a listing of this status.
fn is_cursor(status: Status, cursor: &str) -> bool {
    let numbers = |text: &str, count| text.split('-').count() == count && text.split('-').all(is_number);
    match status {
        Status::Queued | Status::Running => numbers(cursor, 3),
        Status::DeadLettered => numbers(cursor, 2),
        _ => {
            let Some((time, task)) = cursor.split_once(' ') else { return false };
            if status.has_due_time() {
                // A score and a member of `due:<status>`. Some servers write a score with an exponent.
                time.parse().is_ok_and(f64::is_finite) && !task.is_empty()
            } else {
                // The end of a retention, and a task id.
                is_number(time) && numbers(task, 3)
            }
        }
    }
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<u64>().is_ok()
}
