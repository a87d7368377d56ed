//! Writes and reads time series. A damaged point counts as missing.

use dtq_core::store::point_text::{self, Addition};
use dtq_core::store::{BATCH, Measurement, SeriesQuery, SeriesSelector, StoredPoints};
use dtq_core::types::{QueueName, SeriesSpan, Timestamp};
use rusqlite::params;
use serde_json::Value;

use crate::errors::JobResult;
use crate::transaction::{Txn, View};

/// Merges a measurement into the current points. Also deletes expired points of any queue, faster than it adds new
/// ones.
pub(super) fn add(txn: &mut Txn<'_>, queue: &QueueName, measurement: &Measurement) -> JobResult<()> {
    let additions = point_text::additions(measurement);
    let sql = "DELETE FROM series WHERE (queue, span, task, at) IN
               (SELECT queue, span, task, at FROM series WHERE expires_at <= ?1 LIMIT ?2)";
    let limit = i64::try_from(additions.len() + BATCH).unwrap_or(i64::MAX);
    txn.conn.execute(sql, [txn.now.as_millis(), limit])?;
    additions.iter().try_for_each(|addition| merge(txn, queue, addition))
}

fn merge(txn: &Txn<'_>, queue: &QueueName, Addition { task, span, numbers }: &Addition) -> JobResult<()> {
    let start = span.interval_start(txn.now, 0);
    let at = start.as_millis();
    let expires_at = start.plus(span.length()).as_millis();
    let sql = "SELECT numbers FROM series WHERE queue = ?1 AND span = ?2 AND task = ?3 AND at = ?4";
    let before: Option<String> =
        txn.conn.query_optional(sql, params![queue.as_str(), span.name, task, at], |row| row.get(0))?;
    let mut merged: Vec<u64> = before.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
    merged.resize(merged.len().max(numbers.len()), 0);
    for (index, (stored, &number)) in merged.iter_mut().zip(numbers).enumerate() {
        *stored = if index < point_text::MAXIMA { number.max(*stored) } else { number.saturating_add(*stored) };
    }
    let sql = "INSERT INTO series (queue, span, task, at, expires_at, numbers) VALUES (?1, ?2, ?3, ?4, ?5, ?6)
               ON CONFLICT (queue, span, task, at) DO UPDATE SET numbers = excluded.numbers";
    let text = Value::from(merged).to_string();
    txn.conn.execute(sql, params![queue.as_str(), span.name, task, at, expires_at, text])
}

pub(super) fn read(view: &View<'_>, query: &SeriesQuery) -> JobResult<StoredPoints> {
    // The series of the whole queue is stored under the empty name.
    let (first, last) = match &query.of {
        SeriesSelector::Queue => (String::new(), String::new()),
        SeriesSelector::Task(name) => (name.clone(), name.clone()),
        SeriesSelector::Prefix(prefix) => (prefix.as_str().max(" ").to_owned(), format!("{prefix}{}", char::MAX)),
    };
    let sql = "SELECT task, at, numbers FROM series
               WHERE queue = ?1 AND span = ?2 AND task BETWEEN ?3 AND ?4 AND at BETWEEN ?5 AND ?6 ORDER BY task, at";
    let (start, now) = (query.start(view.now).as_millis(), view.now.as_millis());
    let points =
        view.conn.query_all(sql, params![query.queue.as_str(), query.span.name, first, last, start, now], |row| {
            let (task, at) = (row.get(0)?, Timestamp::from_millis(row.get(1)?));
            Ok(point_text::parse(&row.get::<String>(2)?).map(|numbers| (task, at, numbers)))
        })?;
    Ok(StoredPoints { points: points.into_iter().flatten().collect(), now: view.now })
}

pub(super) fn try_lock_sampling(txn: &mut Txn<'_>) -> JobResult<Option<Timestamp>> {
    // The intervals of the `Hour` span are minutes. `<>` instead of `<` lets sampling continue after the clock was set
    // back.
    let minute = SeriesSpan::Hour.interval_start(txn.now, 0).as_millis();
    let changed = txn.conn.count_changes("UPDATE sampled SET at = ?1 WHERE at <> ?1", [minute])?;
    Ok(if changed > 0 { Some(txn.now) } else { None })
}
