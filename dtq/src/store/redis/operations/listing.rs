//! Lists tasks, one status after the other.

use std::collections::BTreeMap;

use bytes::Bytes;
use redis::Value;

use super::inspect;
use crate::store::listing::Position;
use crate::store::redis::RedisStore;
use crate::store::redis::library::{Function, LIBRARY};
use crate::store::redis::reply;
use crate::store::redis::task_format;
use crate::store::{LOOKED_AT, Result, TaskPage, TaskQuery};
use crate::types::{ListOrder, QueueName, Status, TaskFilter, TaskId, TaskSummary, Timestamp};

const OPERATION: &str = "list";
/// The approximate number of keys that one SCAN command examines.
const SCANNED: usize = 256;

pub(super) async fn list(store: &RedisStore, query: &TaskQuery) -> Result<TaskPage> {
    let no_place = || store.router.corrupt(OPERATION, format!("{:?} is not a position of this listing", query.after));
    let mut place = Some(Position::of(query).ok_or_else(no_place)?);
    let mut page = TaskPage { tasks: Vec::new(), next: None, now: Timestamp::default() };
    let mut budget = LOOKED_AT;
    while let Some(at) = place {
        let room = query.limit - page.tasks.len();
        if room == 0 || budget == 0 {
            page.next = Some(at.to_string());
            break;
        }
        if !at.within.as_deref().is_none_or(|within| is_place(at.status, within)) {
            return Err(no_place());
        }
        let part = if is_scanned(at.status) {
            let from = at.within.as_deref().and_then(|within| Key::read(&query.queue, within));
            budget = 0;
            scan(store, query, at.status, from, room).await?
        } else {
            walk(store, query, &at, room, &mut budget).await?
        };
        page.now = part.now;
        page.tasks.extend(part.tasks);
        place = match part.next {
            Some(within) => Some(Position { status: at.status, within: Some(within) }),
            None => at.next(query),
        };
    }
    Ok(page)
}

/// Returns true for statuses whose tasks are in no sorted key: finished tasks that are not dead letters.
const fn is_scanned(status: Status) -> bool {
    matches!(status, Status::Succeeded | Status::Failed | Status::Cancelled | Status::Expired)
}

/// Returns true if `within` is a valid position in a listing of this status.
fn is_place(status: Status, within: &str) -> bool {
    let numbers = |text: &str, count| text.split('-').count() == count && text.split('-').all(is_number);
    match status {
        Status::Queued | Status::Running => numbers(within, 3),
        Status::DeadLettered => numbers(within, 2),
        // A due time or the end of a retention, followed by a task or the name of a schedule.
        _ => within.split_once(' ').is_some_and(|(time, member)| {
            is_number(time) && (numbers(member, 3) || member.starts_with('@') && !is_scanned(status))
        }),
    }
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|it| it.is_ascii_digit()) && text.parse::<u64>().is_ok()
}

/// A reply of the library: the time, the position of the next page, and rows.
struct Rows {
    now: Timestamp,
    next: String,
    rows: Vec<Listed>,
}

/// A row: its position and its summary.
struct Listed {
    id: TaskId,
    place: String,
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
        while let (Some(id), Some(place), Some(summary)) = (values.next(), values.next(), values.next()) {
            let id = task_format::task_id(&query.queue, &reply::text(id)?)?;
            rows.push(Listed { id, place: reply::text(place)?, summary: reply::bytes(summary)? });
        }
        Some(Self { now, next, rows })
    }
}

/// Lists tasks that are in a sorted key.
async fn walk(
    store: &RedisStore,
    query: &TaskQuery,
    place: &Position,
    room: usize,
    budget: &mut usize,
) -> Result<TaskPage> {
    let mut call = LIBRARY.list.call(&store.keys.root(&query.queue));
    // A filter may discard tasks, so the call reads more than the limit.
    let count = if query.filter == TaskFilter::default() { room.min(*budget) } else { *budget };
    let order = if query.order == ListOrder::NewestFirst { "newest" } else { "" };
    call.arg(place.status.as_str()).arg(place.within.as_deref().unwrap_or_default()).arg(count).arg(order);
    let Rows { now, next, rows } = Rows::read(store, query, &LIBRARY.list, &call).await?;
    // A call may examine more tasks than it returns, and returns fewer if payloads are large.
    *budget -= if next.is_empty() { rows.len().min(count) } else { rows.len().clamp(1, count) };
    let mut part = TaskPage { tasks: Vec::new(), next: Some(next).filter(|next| !next.is_empty()), now };
    for Listed { id, place, summary } in rows {
        let Some((task, _)) = task_format::summary(&id, &summary) else {
            return Err(store.router.corrupt(OPERATION, format!("the record of {id} cannot be read")));
        };
        if query.filter.fits(&task, now) {
            part.tasks.push(task);
        }
        if part.tasks.len() == room {
            // Later tasks of this call are read again for the next page.
            part.next = Some(place);
            break;
        }
    }
    Ok(part)
}

/// The order of finished tasks that are in no sorted key: by the end of their retention.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    forgotten_at: i64,
    id: TaskId,
}

impl Key {
    fn read(queue: &QueueName, text: &str) -> Option<Self> {
        let (at, place) = text.split_once(' ')?;
        Some(Self { forgotten_at: at.parse().ok()?, id: task_format::task_id(queue, place)? })
    }

    fn write(&self) -> String {
        format!("{} {}", self.forgotten_at, task_format::place(&self.id))
    }
}

/// Scans all finished tasks of the queue in small steps, and keeps the first `room` after `from`.
async fn scan(
    store: &RedisStore,
    query: &TaskQuery,
    status: Status,
    from: Option<Key>,
    room: usize,
) -> Result<TaskPage> {
    let newest = query.order == ListOrder::NewestFirst;
    let mut best: BTreeMap<Key, TaskSummary> = BTreeMap::new();
    let root = store.keys.root(&query.queue);
    let mut now = inspect::now(store, &root).await?;
    let mut cursor = "0".to_owned();
    loop {
        let mut command = redis::cmd("SCAN");
        command.arg(&cursor).arg("MATCH").arg(store.keys.finished(&query.queue)).arg("COUNT").arg(SCANNED);
        let page = reply::list(store.router.run_at(OPERATION, &root, &command).await?);
        let page =
            page.and_then(|page| Some((reply::text(page.first()?.clone())?, reply::texts(page.get(1)?.clone())?)));
        let (next, keys) = page.ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply to SCAN"))?;
        for key in keys {
            for (found, task) in finished(store, query, status, &key, &mut now).await? {
                let after = from.as_ref().is_none_or(|from| if newest { found < *from } else { found > *from });
                if after && query.filter.fits(&task, now) {
                    best.insert(found, task);
                }
            }
            while best.len() > room {
                if newest {
                    best.pop_first()
                } else {
                    best.pop_last()
                };
            }
        }
        if next == "0" {
            let last = if newest { best.first_key_value() } else { best.last_key_value() };
            let next = last.map(|(key, _)| key.write()).filter(|_| best.len() == room);
            let in_order: Vec<_> = best.into_values().collect();
            let tasks = if newest { in_order.into_iter().rev().collect() } else { in_order };
            return Ok(TaskPage { tasks, next, now });
        }
        cursor = next;
    }
}

/// Returns the tasks with a status in one key.
async fn finished(
    store: &RedisStore,
    query: &TaskQuery,
    status: Status,
    key: &str,
    now: &mut Timestamp,
) -> Result<Vec<(Key, TaskSummary)>> {
    let mut found = Vec::new();
    let mut cursor = "0".to_owned();
    loop {
        let mut call = LIBRARY.list_finished.call(&store.keys.root(&query.queue));
        call.arg(status.as_str()).arg(key).arg(&cursor);
        let rows = Rows::read(store, query, &LIBRARY.list_finished, &call).await?;
        *now = rows.now;
        for Listed { id, summary, .. } in rows.rows {
            let Some((task, retention)) = task_format::summary(&id, &summary) else { continue };
            let forgotten_at = task.finished_at.unwrap_or_default().plus(retention).as_millis();
            found.push((Key { forgotten_at, id }, task));
        }
        if rows.next == "0" {
            return Ok(found);
        }
        cursor = rows.next;
    }
}
