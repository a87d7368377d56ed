//! Writes and reads time series. A damaged point counts as missing.

use dtq_core::store::point_text::{self, Addition};
use dtq_core::store::{BATCH, Measurement, SeriesQuery, SeriesSelector, StoredPoints};
use dtq_core::types::{QueueName, SeriesSpan, Timestamp};
use rusqlite::{OptionalExtension, params};
use serde_json::Value;

use crate::engine::reader::View;
use crate::engine::transaction::Txn;
use crate::errors::JobResult;

/// Merges a measurement into the current points. Deletes expired points of any queue, more than it can add.
pub(super) fn add(txn: &mut Txn<'_>, queue: &QueueName, measurement: &Measurement) -> JobResult<()> {
    let additions = point_text::additions(measurement);
    let sql = "DELETE FROM series WHERE (queue, span, task, at) IN
               (SELECT queue, span, task, at FROM series WHERE expires_at <= ?1 LIMIT ?2)";
    let limit = i64::try_from(additions.len() + BATCH).unwrap_or(i64::MAX);
    txn.conn.prepare_cached(sql)?.execute([txn.now.as_millis(), limit])?;
    additions.iter().try_for_each(|addition| merge(txn, queue, addition))
}

fn merge(txn: &Txn<'_>, queue: &QueueName, Addition { task, span, numbers }: &Addition) -> JobResult<()> {
    let start = span.step_start(txn.now, 0);
    let at = start.as_millis();
    let expires_at = start.plus(span.length()).as_millis();
    let sql = "SELECT numbers FROM series WHERE queue = ?1 AND span = ?2 AND task = ?3 AND at = ?4";
    let key = params![queue.as_str(), span.as_str(), task, at];
    let before: Option<String> = txn.conn.prepare_cached(sql)?.query_row(key, |row| row.get(0)).optional()?;
    let mut merged: Vec<u64> = before.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
    merged.resize(merged.len().max(numbers.len()), 0);
    for (index, (stored, &number)) in merged.iter_mut().zip(numbers).enumerate() {
        *stored = if index < point_text::MAXIMA { number.max(*stored) } else { number.saturating_add(*stored) };
    }
    let sql = "INSERT INTO series (queue, span, task, at, expires_at, numbers) VALUES (?1, ?2, ?3, ?4, ?5, ?6)
               ON CONFLICT DO UPDATE SET numbers = ?6";
    let text = Value::from(merged).to_string();
    txn.conn.prepare_cached(sql)?.execute(params![queue.as_str(), span.as_str(), task, at, expires_at, text])?;
    Ok(())
}

pub(super) fn read(view: &View<'_>, query: &SeriesQuery) -> JobResult<StoredPoints> {
    let (sign, task) = match &query.of {
        SeriesSelector::Queue => ("=", ""),
        SeriesSelector::Task(name) => ("=", name.as_str()),
        SeriesSelector::EachTask => (">", ""),
    };
    let mut statement = view.conn.prepare_cached(&format!(
        "SELECT task, at, numbers FROM series WHERE queue = ?1 AND span = ?2 AND task {sign} ?3 AND at BETWEEN ?4 AND ?5"
    ))?;
    let start = query.start(view.now).as_millis();
    let now = view.now.as_millis();
    let mut rows = statement.query(params![query.queue.as_str(), query.span.as_str(), task, start, now])?;
    let mut points = Vec::new();
    while let Some(row) = rows.next()? {
        let point = point_text::read(Timestamp::from_millis(row.get(1)?), &row.get::<_, String>(2)?);
        let task = row.get(0)?;
        points.extend(point.map(|point| (task, point)));
    }
    Ok(StoredPoints { points, now: view.now })
}

pub(super) fn try_lock_sampling(txn: &mut Txn<'_>) -> JobResult<Option<Timestamp>> {
    let minute = SeriesSpan::Hour.step_start(txn.now, 0).as_millis();
    let changed = txn.conn.prepare_cached("UPDATE sampled SET at = ?1 WHERE at <> ?1")?.execute([minute])?;
    Ok((changed > 0).then_some(txn.now))
}
