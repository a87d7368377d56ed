//! Lists dead letters.

use redis::Value;

use super::inspect;
use crate::store::redis::RedisStore;
use crate::store::redis::reply;
use crate::store::redis::task_format;
use crate::store::{DeadLetterPage, DeadLetterQuery, LOOKED_AT, Result};
use crate::types::{DeadLetter, DeadLetterFilter, ListOrder, Policy, QueueName, Timestamp};

const OPERATION: &str = "dead_letters";

pub(super) async fn dead_letters(store: &RedisStore, query: &DeadLetterQuery) -> Result<DeadLetterPage> {
    let now = inspect::now(store, &store.keys.root(&query.queue)).await?;
    // A filter may discard entries, so the call reads more than the limit.
    let all = query.filter == DeadLetterFilter::default();
    let count = if all { query.limit.min(LOOKED_AT) } else { LOOKED_AT };
    let mut command = range(store, query, now)?;
    command.arg("COUNT").arg(count);
    let answer = store.router.run(OPERATION, &command).await?;
    let unreadable =
        || store.router.corrupt(OPERATION, format!("the dead letters of {:?} cannot be read", query.queue));
    let entries = reply::list_or_nil(answer).ok_or_else(unreadable)?;
    let mut page = DeadLetterPage { letters: Vec::new(), next: None, now };
    let mut left = entries.len() == count;
    for entry in entries {
        if page.letters.len() == query.limit {
            left = true;
            break;
        }
        let letter = dead_letter(&query.queue, entry).ok_or_else(unreadable)?;
        page.next = Some(letter.position.clone());
        if query.filter.fits(&letter, now) {
            page.letters.push(letter);
        }
    }
    page.next = page.next.or_else(|| query.after.clone()).filter(|_| left);
    Ok(page)
}

/// Returns the command that reads the entries after the query's position.
fn range(store: &RedisStore, query: &DeadLetterQuery, now: Timestamp) -> Result<redis::Cmd> {
    if let Some(position) = query.after.as_ref().filter(|position| time_of(position).is_none()) {
        return Err(store.router.corrupt(OPERATION, format!("{position:?} is not a position of this list")));
    }
    // Entries whose retention is over remain until a claim trims the stream.
    let oldest = now.minus(Policy::DEAD_LETTER_RETENTION).as_millis().max(0);
    let (name, from, to) = match (query.order, &query.after) {
        (ListOrder::NewestFirst, Some(after)) => ("XREVRANGE", format!("({after}"), oldest.to_string()),
        (ListOrder::NewestFirst, None) => ("XREVRANGE", "+".into(), oldest.to_string()),
        (_, Some(after)) if time_of(after) >= Some(oldest) => ("XRANGE", format!("({after}"), "+".into()),
        _ => ("XRANGE", oldest.to_string(), "+".into()),
    };
    let mut command = redis::cmd(name);
    command.arg(store.keys.dead(&query.queue)).arg(from).arg(to);
    Ok(command)
}

/// Returns the time in an entry id, or `None` if the id is invalid.
fn time_of(id: &str) -> Option<i64> {
    let (time, sequence) = id.split_once('-')?;
    sequence.parse::<u64>().ok()?;
    time.parse().ok()
}

fn dead_letter(queue: &QueueName, entry: Value) -> Option<DeadLetter> {
    let (position, fields) = reply::entry(entry)?;
    let last = task_format::failure(&reply::field(&fields, "failure")?)?;
    Some(DeadLetter {
        at: last.ended_at,
        position,
        id: task_format::task_id(queue, &reply::field(&fields, "id")?)?,
        task: reply::field(&fields, "name")?,
        attempt: last.number,
        failure: last.failure,
    })
}
