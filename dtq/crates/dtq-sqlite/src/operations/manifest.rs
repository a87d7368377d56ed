//! `declare`, `withdraw`, `definitions`: the manifests of workers.
//!
//! If workers disagree on a definition or a schedule, the newest one wins. A worker's *stamp* is the time of its first
//! declaration.

use std::collections::BTreeMap;

use dtq_core::store::{
    DECLARATION_INTERVAL, DECLARATION_TTL, Declaration, DeclareOutcome, DeclareReply, ManifestPart, schedule_text,
};
use dtq_core::types::Timestamp;
use rusqlite::params;

use super::{declared_limits, schedule_changes};
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::millis;
use crate::transaction::{Txn, View};

/// Returns true to the first caller with this hash in each [`DECLARATION_INTERVAL`].
pub(super) fn is_needed(txn: &Txn<'_>, hash: &str) -> JobResult<bool> {
    let params = params![hash, txn.now.as_millis(), millis(DECLARATION_INTERVAL)];
    if txn.conn.exists("SELECT 1 FROM manifests WHERE hash = ?1 AND abs(requested_at - ?2) < ?3", params)? {
        return Ok(false);
    }
    txn.conn.execute("DELETE FROM manifests WHERE abs(requested_at - ?2) >= ?3", params)?;
    let sql = "INSERT INTO manifests (hash, requested_at) VALUES (?1, ?2) ON CONFLICT DO NOTHING";
    Ok(txn.conn.count_changes(sql, params![hash, txn.now.as_millis()])? > 0)
}

pub(super) fn declare(txn: &mut Txn<'_>, declaration: &Declaration) -> JobResult<DeclareReply> {
    let stamp = declaration.stamp;
    let sql = "DELETE FROM declarations WHERE declared_at <= ?1 - ?2";
    txn.conn.execute(sql, [txn.now.as_millis(), millis(DECLARATION_TTL)])?;
    // The clock may have been set back.
    let sql = "UPDATE declarations SET declared_at = ?1 WHERE declared_at > ?1";
    txn.conn.execute(sql, [txn.now.as_millis()])?;

    let applies = try_declare(txn, &values(&declaration.part), stamp)?;
    let mut outcomes = Vec::new();
    match &declaration.part {
        ManifestPart::Definitions(definitions) => {
            let sql = "INSERT INTO definitions (name, json) VALUES (?1, ?2)
                       ON CONFLICT (name) DO UPDATE SET json = excluded.json WHERE definitions.json <> excluded.json";
            for (name, json) in selected(definitions, &applies) {
                txn.conn.execute(sql, [name, json])?;
            }
        }
        ManifestPart::Queue(manifest) => {
            declared_limits::set(txn, &manifest.queue, &declaration.manifest, Some(manifest))?;
            for (spec, applies) in manifest.schedules.iter().zip(applies) {
                outcomes.push(if applies {
                    schedule_changes::declare(&mut txn.queue_or_create(&manifest.queue)?, spec)?
                } else {
                    DeclareOutcome::Outdated
                });
            }
        }
    }
    Ok(DeclareReply { stamp: stamp.unwrap_or(txn.now), outcomes })
}

pub(super) fn withdraw(txn: &mut Txn<'_>, declaration: &Declaration) -> JobResult<()> {
    for (subject, value) in values(&declaration.part) {
        txn.conn.execute("DELETE FROM declarations WHERE subject = ?1 AND value = ?2", [subject, value])?;
    }
    let ManifestPart::Queue(manifest) = &declaration.part else { return Ok(()) };
    declared_limits::set(txn, &manifest.queue, &declaration.manifest, None)
}

/// Returns the subject and the value of each definition or schedule.
fn values(part: &ManifestPart) -> Vec<(String, String)> {
    match part {
        ManifestPart::Definitions(definitions) => {
            definitions.iter().map(|(name, json)| (format!("definition {name}"), json.clone())).collect()
        }
        ManifestPart::Queue(manifest) => manifest
            .schedules
            .iter()
            .map(|spec| (format!("schedule {}", spec.id), schedule_text::write(spec)))
            .collect(),
    }
}

/// Records the values that a worker declares, by subject. Returns for each whether it applies. It does not if a worker
/// that started later has declared a different value.
fn try_declare(txn: &Txn<'_>, values: &[(String, String)], stamp: Option<Timestamp>) -> JobResult<Vec<bool>> {
    let stamp = stamp.map(Timestamp::as_millis);
    // A worker's first declaration has no stamp. The comparison with NULL matches no row, so its values always apply.
    let newer = "SELECT 1 FROM declarations WHERE subject = ?1 AND value <> ?2 AND stamp >= ?3";
    let mut applies = Vec::new();
    for (subject, value) in values {
        applies.push(!txn.conn.exists(newer, params![subject, value, stamp])?);
    }

    let sql = "INSERT INTO declarations (subject, value, stamp, declared_at) VALUES (?1, ?2, coalesce(?3, ?4), ?4)
               ON CONFLICT (subject) DO UPDATE
               SET value = excluded.value, stamp = max(declarations.stamp, excluded.stamp),
                   declared_at = excluded.declared_at";
    for (subject, value) in selected(values, &applies) {
        txn.conn.execute(sql, params![subject, value, stamp, txn.now.as_millis()])?;
    }
    Ok(applies)
}

fn selected<T>(items: impl IntoIterator<Item = T>, flags: &[bool]) -> impl Iterator<Item = T> {
    items.into_iter().zip(flags).filter_map(|(item, is_selected)| is_selected.then_some(item))
}

pub(super) fn definitions(view: &View<'_>, name: Option<&str>) -> JobResult<BTreeMap<String, String>> {
    let read = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?));
    Ok(BTreeMap::from_iter(match name {
        Some(name) => view.conn.query_all("SELECT name, json FROM definitions WHERE name = ?1", [name], read)?,
        None => view.conn.query_all("SELECT name, json FROM definitions", (), read)?,
    }))
}
