//! `declare`, `definitions`: the manifests of workers.

use std::collections::BTreeMap;

use dtq_core::store::{
    DECLARATION_INTERVAL, DECLARATION_TTL, Declaration, DeclareOutcome, DeclareReply, DeclaredLimits, ManifestPart,
    QueueManifest, schedule_text,
};
use dtq_core::types::{GroupLimits, Rate, Timestamp};
use rusqlite::{params, params_from_iter};

use super::{queues, schedule_changes};
use crate::engine::reader::View;
use crate::engine::transaction::Txn;
use crate::errors::JobResult;
use crate::task_format::millis;

/// Returns true to the first caller with this hash in each [`DECLARATION_INTERVAL`].
pub(super) fn is_needed(txn: &Txn<'_>, hash: &str) -> JobResult<bool> {
    let now = txn.now.as_millis();
    let sql = "DELETE FROM manifests WHERE abs(requested_at - ?1) >= ?2";
    txn.conn.prepare_cached(sql)?.execute([now, millis(DECLARATION_INTERVAL)])?;
    let sql = "INSERT INTO manifests (hash, requested_at) VALUES (?1, ?2) ON CONFLICT DO NOTHING";
    Ok(txn.conn.prepare_cached(sql)?.execute(params![hash, now])? > 0)
}

pub(super) fn declare(txn: &mut Txn<'_>, declaration: &Declaration) -> JobResult<DeclareReply> {
    let stamp = declaration.stamp;
    let sql = "DELETE FROM declarations WHERE declared_at <= ?1 - ?2";
    txn.conn.prepare_cached(sql)?.execute([txn.now.as_millis(), millis(DECLARATION_TTL)])?;
    // The clock may have been set back.
    let sql = "UPDATE declarations SET declared_at = ?1 WHERE declared_at > ?1";
    txn.conn.prepare_cached(sql)?.execute([txn.now.as_millis()])?;

    let mut outcomes = Vec::new();
    match &declaration.part {
        ManifestPart::Definitions(definitions) => declare_definitions(txn, definitions, stamp)?,
        ManifestPart::Queue(manifest) => {
            declare_limits(txn, manifest, stamp)?;
            for spec in &manifest.schedules {
                outcomes.push(
                    if try_declare(txn, &format!("schedule {}", spec.id), &schedule_text::write(spec), stamp)? {
                        schedule_changes::declare(&mut txn.queue_or_create(&manifest.queue)?, spec)?
                    } else {
                        DeclareOutcome::Outdated
                    },
                );
            }
        }
    }
    Ok(DeclareReply { stamp: stamp.unwrap_or(txn.now), epoch: None, outcomes })
}

/// Records that a worker declares a value. Returns false if a worker that started later declares another one.
fn try_declare(txn: &Txn<'_>, subject: &str, value: &str, stamp: Option<Timestamp>) -> JobResult<bool> {
    let sql = "INSERT INTO declarations (subject, value, stamp, declared_at) VALUES (?1, ?2, coalesce(?3, ?4), ?4)
               ON CONFLICT (subject) DO UPDATE SET value = ?2, stamp = max(stamp, excluded.stamp), declared_at = ?4
               WHERE value = ?2 OR ?3 IS NULL OR ?3 > stamp";
    let params = params![subject, value, stamp.map(Timestamp::as_millis), txn.now.as_millis()];
    Ok(txn.conn.prepare_cached(sql)?.execute(params)? > 0)
}

fn declare_definitions(
    txn: &Txn<'_>,
    definitions: &BTreeMap<String, String>,
    stamp: Option<Timestamp>,
) -> JobResult<()> {
    let sql = "INSERT INTO definitions (name, json) VALUES (?1, ?2)
               ON CONFLICT (name) DO UPDATE SET json = ?2 WHERE json != ?2";
    for (name, json) in definitions {
        if try_declare(txn, &format!("definition {name}"), json, stamp)? {
            txn.conn.prepare_cached(sql)?.execute([name, json])?;
        }
    }
    Ok(())
}

fn declare_limits(txn: &mut Txn<'_>, manifest: &QueueManifest, stamp: Option<Timestamp>) -> JobResult<()> {
    let mut newest = Vec::new();
    for task @ (name, DeclaredLimits { concurrency, rate, groups }) in &manifest.limits {
        let value = format!("{concurrency:?} {:?} {:?}", rate.map(Rate::parts), groups.map(GroupLimits::parts));
        if try_declare(txn, &format!("limits {}:{name}", manifest.queue), &value, stamp)? {
            newest.push(task);
        }
    }

    let subject = format!("queue {}", manifest.queue);
    let applies = match manifest.queue_limits {
        Some(own) => {
            let value = format!("{:?} {:?} {:?}", own.max_depth, own.concurrency, own.rate.map(Rate::parts));
            try_declare(txn, &subject, &value, stamp)?
        }
        None => {
            let mut current = txn.conn.prepare_cached("SELECT 1 FROM declarations WHERE subject = ?1")?;
            !manifest.limits.is_empty() && !current.exists([subject])?
        }
    };
    queues::declare(txn, &manifest.queue, applies.then(|| manifest.queue_limits.unwrap_or_default()), &newest)
}

pub(super) fn definitions(view: &View<'_>, name: Option<&str>) -> JobResult<BTreeMap<String, String>> {
    let mut select = view.conn.prepare_cached(match name {
        Some(_) => "SELECT name, json FROM definitions WHERE name = ?1",
        None => "SELECT name, json FROM definitions",
    })?;
    let rows = select.query_map(params_from_iter(name), |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(rows.collect::<rusqlite::Result<_>>()?)
}
