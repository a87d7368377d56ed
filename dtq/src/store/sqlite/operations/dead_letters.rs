//! `dead_letters`: lists a queue's dead letters.

use rusqlite::{Row, params};

use super::inspect::read_failure;
use crate::store::sqlite::engine::reader::View;
use crate::store::sqlite::errors::{Fault, Outcome};
use crate::store::sqlite::task_format::{LocalId, status_code};
use crate::store::{DeadLetterPage, DeadLetterQuery, LOOKED_AT};
use crate::types::{DeadLetter, ListOrder, Status, Timestamp};

/// Returns a page of the list. A position is the entry's key, which strictly increases within a queue.
pub(super) fn list(view: &View<'_>, query: &DeadLetterQuery) -> Outcome<DeadLetterPage> {
    let newest = query.order == ListOrder::NewestFirst;
    let after = position(query)?.unwrap_or(if newest { i64::MAX } else { i64::MIN });
    // Keys up to now belong to dead letters whose retention is over.
    let now = view.now.as_millis();
    let (low, high, order) = if newest { (now, after, "DESC") } else { (after.max(now), i64::MAX, "ASC") };
    let sql = format!(
        "SELECT t.key, t.seq, t.priority, t.enqueued_at, t.name, t.finished_at, t.attempt, a.kind, a.message
         FROM tasks t JOIN attempts a ON a.task = t.seq AND a.n = (SELECT max(n) FROM attempts WHERE task = t.seq)
         WHERE t.queue = (SELECT id FROM queues WHERE name = ?1) AND t.status = ?2 AND t.key > ?3 AND t.key < ?4
         ORDER BY t.key {order} LIMIT ?5"
    );
    let code = status_code(Status::DeadLettered);
    let mut statement = view.conn.prepare_cached(&sql)?;
    // One more than the limit, to find out whether there are more.
    let limit = i64::try_from(LOOKED_AT + 1).unwrap_or(i64::MAX);
    let mut rows = statement.query(params![query.queue.as_str(), code, low, high, limit])?;
    let mut page = DeadLetterPage { letters: Vec::new(), next: None, now: view.now };
    let mut last = query.after.clone();
    for looked_at in 0.. {
        let Some(row) = rows.next()? else { break };
        if looked_at == LOOKED_AT || page.letters.len() == query.limit {
            page.next = Some(last.unwrap_or_else(|| after.to_string()));
            break;
        }
        let letter = read(query, row)?;
        last = Some(letter.position.clone());
        if query.filter.fits(&letter, view.now) {
            page.letters.push(letter);
        }
    }
    Ok(page)
}

fn read(query: &DeadLetterQuery, row: &Row<'_>) -> rusqlite::Result<DeadLetter> {
    Ok(DeadLetter {
        position: row.get::<_, i64>(0)?.to_string(),
        id: LocalId::read(row, 1)?.in_queue(&query.queue),
        task: row.get(4)?,
        at: Timestamp::from_millis(row.get(5)?),
        attempt: row.get(6)?,
        failure: read_failure(row, 7)?,
    })
}

fn position(query: &DeadLetterQuery) -> Outcome<Option<i64>> {
    let Some(after) = &query.after else { return Ok(None) };
    after
        .parse()
        .map(Some)
        .map_err(|_| Fault::Data(format!("{after:?} is not a position in this store's dead letters")))
}
