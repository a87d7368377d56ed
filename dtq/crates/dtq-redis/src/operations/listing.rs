//! Lists the tasks that have one queue and status.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dtq_core::store::{ListOrder, ListedTasks, Result, StoreError, TaskQuery};
use dtq_core::types::{QueueName, Status, TaskId, TaskSummary, Timestamp};
use redis::Value;

use super::inspect;
use crate::library::{Function, LIBRARY};
use crate::{RedisStore, reply, task_format};

const OPERATION: &str = "list";
/// The approximate number of keys that one SCAN command examines.
const SCAN_COUNT: usize = 256;
/// How long a scan waits for the others. It then starts anyway, because their callers may have stopped polling them.
const MAX_WAIT_FOR_SCAN: Duration = Duration::from_secs(30);

pub(super) async fn list(store: &RedisStore, query: &TaskQuery) -> Result<ListedTasks> {
    let is_unordered = query.order == ListOrder::Any && !has_index(query.status);
    let is_valid = |cursor: &str| if is_unordered { is_number(cursor) } else { is_cursor(query.status, cursor) };
    if let Some(cursor) = query.after.as_ref().filter(|cursor| !is_valid(cursor)) {
        return Err(StoreError::InvalidCursor(cursor.clone()));
    }

    if has_index(query.status) {
        read_index(store, query).await
    } else if is_unordered {
        scan_unordered(store, query).await
    } else {
        scan_in_order(store, query).await
    }
}

/// Returns false for statuses whose tasks are in no sorted key: finished tasks that are not dead letters.
pub(super) const fn has_index(status: Status) -> bool {
    !matches!(status, Status::Succeeded | Status::Failed | Status::Cancelled | Status::Expired)
}

/// Returns true if a text is a valid position in a listing of this status.
fn is_cursor(status: Status, cursor: &str) -> bool {
    let numbers = |text: &str, count| text.split('-').count() == count && text.split('-').all(is_number);
    match status {
        Status::Queued | Status::Running => numbers(cursor, 3),
        Status::DeadLettered => numbers(cursor, 2),
        // A score and any member of `due`. Some servers write a score with an exponent.
        _ if has_index(status) => cursor
            .split_once(' ')
            .is_some_and(|(time, member)| time.parse().is_ok_and(f64::is_finite) && !member.is_empty()),
        // The end of a retention, and a task.
        _ => cursor.split_once(' ').is_some_and(|(time, task)| is_number(time) && numbers(task, 3)),
    }
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<u64>().is_ok()
}

/// A reply of the library.
struct Rows {
    now: Timestamp,
    /// The position after the last row.
    next: String,
    rows: Vec<Row>,
}

struct Row {
    id: TaskId,
    position: String,
    summary: Bytes,
}

impl Rows {
    async fn read(store: &RedisStore, query: &TaskQuery, function: &Function, call: &redis::Cmd) -> Result<Self> {
        let answer = store.router.call(OPERATION, function, call).await?;
        Self::of(query, answer).ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply"))
    }

    fn of(query: &TaskQuery, answer: Value) -> Option<Self> {
        let mut values = reply::list(answer)?.into_iter();
        let now = Timestamp::from_millis(reply::int(&values.next()?)?);
        let next = reply::text(values.next()?)?;
        let mut rows = Vec::new();
        while let (Some(id), Some(position), Some(summary)) = (values.next(), values.next(), values.next()) {
            // Another program may have added a dead letter or a record without an id.
            let Some(id) = reply::text(id).and_then(|id| task_format::task_id(&query.queue, &id)) else { continue };
            rows.push(Row { id, position: reply::text(position)?, summary: reply::bytes(summary)? });
        }
        Some(Self { now, next, rows })
    }
}

/// Parses a summary, and logs the task if that fails.
fn read_summary(id: &TaskId, text: &[u8]) -> Option<(TaskSummary, Duration)> {
    let summary = task_format::summary(id, text);
    if summary.is_none() {
        tracing::warn!(task_id = %id, "task left out of a listing: its record is damaged");
    }
    summary
}

/// Lists tasks that are in a sorted key. The first call reads as many tasks as the page needs, and each further call doubles
/// the total.
async fn read_index(store: &RedisStore, query: &TaskQuery) -> Result<ListedTasks> {
    let order = if query.order == ListOrder::NewestFirst { "newest" } else { "" };
    let mut page = ListedTasks { tasks: Vec::new(), next: query.after.clone(), now: Timestamp::default() };
    let mut examined = 0;
    while examined < query.max_scan {
        let count = query.limit.max(examined).clamp(1, query.max_scan - examined);
        let mut call = LIBRARY.list.call(&store.keys.root(&query.queue));
        call.arg(query.status.as_str()).arg(page.next.as_deref().unwrap_or_default()).arg(count).arg(order);
        let Rows { now, next, rows } = Rows::read(store, query, &LIBRARY.list, &call).await?;
        examined += count;
        page.now = now;
        page.next = Some(next).filter(|next| !next.is_empty());

        let mut rows = rows.into_iter();
        while let Some(Row { id, position, summary }) = rows.next() {
            let Some((task, _)) = read_summary(&id, &summary) else { continue };
            if (query.predicate)(&task, now) {
                page.tasks.push(task);
            }
            if page.tasks.len() >= query.limit {
                // The next page reads the remaining rows again.
                page.next = rows.next().map(|_| position).or(page.next);
                return Ok(page);
            }
        }
        if page.next.is_none() {
            break;
        }
    }
    Ok(page)
}

/// The order of finished tasks that are in no sorted key: by the end of their retention.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey {
    expires_at: i64,
    id: TaskId,
}

impl SortKey {
    fn read(queue: &QueueName, text: &str) -> Option<Self> {
        let (at, place) = text.split_once(' ')?;
        Some(Self { expires_at: at.parse().ok()?, id: task_format::task_id(queue, place)? })
    }

    fn write(&self) -> String {
        format!("{} {}", self.expires_at, task_format::place(&self.id))
    }
}

/// Returns the matching tasks of one SCAN step. The cursor is that of SCAN.
async fn scan_unordered(store: &RedisStore, query: &TaskQuery) -> Result<ListedTasks> {
    let mut now = inspect::now(store, &store.keys.root(&query.queue)).await?;
    let (keys, next) = scan_step(store, query, query.after.as_deref()).await?;
    let mut found = Vec::new();
    for key in keys {
        found.extend(read_key(store, query, &key, &mut now).await?);
    }

    found.sort_by(|a, b| a.0.cmp(&b.0));
    let tasks = found.into_iter().map(|(_, task)| task).filter(|task| (query.predicate)(task, now)).collect();
    Ok(ListedTasks { tasks, next, now })
}

/// Scans all finished tasks of the queue in small steps, and keeps the first ones after the query's cursor.
async fn scan_in_order(store: &RedisStore, query: &TaskQuery) -> Result<ListedTasks> {
    let _alone = tokio::time::timeout(MAX_WAIT_FOR_SCAN, store.keyspace_scan.lock()).await;
    let from = query.after.as_deref().and_then(|cursor| SortKey::read(&query.queue, cursor));
    let newest = query.order == ListOrder::NewestFirst;
    let mut best: BTreeMap<SortKey, TaskSummary> = BTreeMap::new();
    let mut now = inspect::now(store, &store.keys.root(&query.queue)).await?;
    let mut cursor = None;
    loop {
        let (keys, next) = scan_step(store, query, cursor.as_deref()).await?;
        for key in keys {
            for (found, task) in read_key(store, query, &key, &mut now).await? {
                let is_after = from.as_ref().is_none_or(|from| if newest { found < *from } else { found > *from });
                if is_after && (query.predicate)(&task, now) {
                    best.insert(found, task);
                }
            }
            while best.len() > query.limit {
                let _ = if newest { best.pop_first() } else { best.pop_last() };
            }
        }
        cursor = next;
        if cursor.is_none() {
            break;
        }
    }

    let last = if newest { best.first_key_value() } else { best.last_key_value() };
    let next = last.map(|(key, _)| key.write()).filter(|_| best.len() == query.limit);
    let tasks = if newest { best.into_values().rev().collect() } else { best.into_values().collect() };
    Ok(ListedTasks { tasks, next, now })
}

/// Returns some keys of the queue's finished tasks, and the next cursor unless the scan is complete.
async fn scan_step(
    store: &RedisStore,
    query: &TaskQuery,
    cursor: Option<&str>,
) -> Result<(Vec<String>, Option<String>)> {
    let mut command = redis::cmd("SCAN");
    command.arg(cursor.unwrap_or("0")).arg("MATCH").arg(store.keys.finished(&query.queue)).arg("COUNT").arg(SCAN_COUNT);
    let page = reply::list(store.router.run_at(OPERATION, &store.keys.root(&query.queue), &command).await?);
    let page = page.and_then(|page| Some((reply::text(page.first()?.clone())?, reply::texts(page.get(1)?.clone())?)));
    let (next, keys) = page.ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply to SCAN"))?;
    Ok((keys, Some(next).filter(|next| next != "0")))
}

/// Returns the tasks with a status in one key.
async fn read_key(
    store: &RedisStore,
    query: &TaskQuery,
    key: &str,
    now: &mut Timestamp,
) -> Result<Vec<(SortKey, TaskSummary)>> {
    let mut found = Vec::new();
    let mut cursor = "0".to_owned();
    loop {
        let mut call = LIBRARY.list_finished.call(&store.keys.root(&query.queue));
        call.arg(query.status.as_str()).arg(key).arg(&cursor);
        let rows = Rows::read(store, query, &LIBRARY.list_finished, &call).await?;
        *now = rows.now;
        for Row { id, summary, .. } in rows.rows {
            let Some((task, retention)) = read_summary(&id, &summary) else { continue };
            let expires_at = task.finished_at.unwrap_or_default().plus(retention).as_millis();
            found.push((SortKey { expires_at, id }, task));
        }
        if rows.next == "0" {
            return Ok(found);
        }
        cursor = rows.next;
    }
}
