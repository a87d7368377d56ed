//! The limits in the manifests of workers. The strictest apply, see
//! [`WorkerStore::declare`](dtq_core::store::WorkerStore::declare).

use std::collections::BTreeMap;

use dtq_core::store::{Claim, DECLARATION_TTL, DeclaredLimits, QueueManifest, Strictest};
use dtq_core::types::{DeclaredQueueLimits, GroupLimits, QueueName, Rate};
use rusqlite::params;

use crate::database::columns::insert_row;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::limit_format::{groups_at, rate_at, read_declared, write_declared};
use crate::task_format::millis;
use crate::transaction::{QueueTxn, Txn};

/// Returns true if the store has the limits of the claiming worker's manifest, or the claim names none.
pub(super) fn are_stored(txn: &QueueTxn<'_>, claim: &Claim) -> JobResult<bool> {
    let Some(hash) = &claim.manifest else { return Ok(true) };
    txn.conn.exists("SELECT 1 FROM declared_limits WHERE queue = ?1 AND manifest = ?2", [claim.queue.as_str(), hash])
}

/// Stores the limits of a manifest, or withdraws them if `own` is `None`, and applies the result.
pub(super) fn set(txn: &mut Txn<'_>, queue: &QueueName, hash: &str, own: Option<&QueueManifest>) -> JobResult<()> {
    let name = queue.as_str();
    let now = txn.now.as_millis();
    // The clock may have been set back.
    txn.conn.execute(
        "UPDATE declared_limits SET declared_at = ?2 WHERE queue = ?1 AND declared_at > ?2",
        params![name, now],
    )?;
    // Expiry is measured at this manifest's previous declaration, so that an outage of the store does not expire the
    // others.
    let sql = "SELECT declared_at FROM declared_limits WHERE queue = ?1 AND manifest = ?2";
    let previous: i64 = txn.conn.query_optional(sql, [name, hash], |row| row.get(0))?.unwrap_or(now);
    let sql = "DELETE FROM declared_limits WHERE queue = ?1 AND (manifest = ?2 OR declared_at <= ?3)";
    txn.conn.execute(sql, params![name, hash, previous.saturating_sub(millis(DECLARATION_TTL))])?;
    if let Some(own) = own {
        let sql = "INSERT INTO declared_limits (queue, manifest, json, declared_at) VALUES (?1, ?2, ?3, ?4)";
        txn.conn.execute(sql, params![name, hash, write_declared(own), now])?;
    }

    apply_strictest(txn, queue)
}

/// Merges the limits of all stored manifests, and applies the result.
fn apply_strictest(txn: &mut Txn<'_>, queue: &QueueName) -> JobResult<()> {
    let sql = "SELECT json FROM declared_limits WHERE queue = ?1 ORDER BY manifest";
    let current = txn.conn.query_all(sql, [queue.as_str()], |row| Ok(read_declared(queue, &row.get::<String>(0)?)))?;
    let mut of_queue = None;
    let mut of_own_groups = GroupLimits::default();
    let mut tasks: BTreeMap<String, DeclaredLimits> = BTreeMap::new();
    for manifest in current.into_iter().flatten() {
        of_queue = of_queue.strictest(manifest.queue_limits);
        for (name, limits) in manifest.limits {
            // A manifest without queue limits only covers tasks that belong in another queue.
            if manifest.queue_limits.is_some() {
                of_own_groups = of_own_groups.strictest(limits.groups.unwrap_or_default());
            }
            let merged = tasks.entry(name).or_insert_with(|| limits.clone());
            *merged = std::mem::take(merged).strictest(limits);
        }
    }
    if let Some(of_queue) = of_queue.as_mut().filter(|limits| limits.groups.has_any()) {
        // Another version may give the queue's tasks group limits of their own.
        of_queue.groups = of_queue.groups.strictest(of_own_groups);
    }

    // A declaration without limits does not create the queue.
    let declares_any_limit = of_queue.unwrap_or_default() != DeclaredQueueLimits::default()
        || tasks.values().any(|limits| *limits != DeclaredLimits::default());
    if !declares_any_limit && txn.queue(queue)?.is_none() {
        return Ok(());
    }
    apply(&mut txn.queue_or_create(queue)?, of_queue, &tasks)
}

fn apply(
    txn: &mut QueueTxn<'_>,
    of_queue: Option<DeclaredQueueLimits>,
    tasks: &BTreeMap<String, DeclaredLimits>,
) -> JobResult<()> {
    let mut changed = match of_queue {
        Some(limits) => txn.declare_queue_limits(&limits)?,
        None => false,
    };
    for (name, new) in tasks {
        let sql = "SELECT declared, declared_rate, groups, batch_size FROM limits WHERE queue = ?1 AND name = ?2";
        let old = txn.conn.query_optional(sql, params![txn.queue.id, name], read)?.unwrap_or_default();
        if *new == old {
            continue;
        }
        insert_row!(txn.conn, "INSERT INTO limits", {
            queue: txn.queue.id,
            name: name,
            declared: new.concurrency,
            declared_rate: new.rate.map(Rate::write),
            groups: new.groups.map(GroupLimits::write),
            batch_size: new.batch_size,
        }, "ON CONFLICT (queue, name)
            DO UPDATE SET declared = excluded.declared, declared_rate = excluded.declared_rate,
                groups = excluded.groups, batch_size = excluded.batch_size")?;
        if new.groups.unwrap_or_default().rate != old.groups.unwrap_or_default().rate {
            txn.begin_rescoring_of(name)?;
        }
        changed = true;
    }
    changed |= txn.remove_unused_priorities()?;
    if changed { txn.limits_changed() } else { Ok(()) }
}

fn read(row: &Row<'_>) -> JobResult<DeclaredLimits> {
    Ok(DeclaredLimits {
        concurrency: row.get("declared")?,
        rate: rate_at(row, "declared_rate")?,
        groups: groups_at(row, "groups")?,
        batch_size: row.get("batch_size")?,
    })
}
