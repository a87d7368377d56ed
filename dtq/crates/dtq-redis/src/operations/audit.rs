//! Reads the audit log.

use dtq_core::build;
use dtq_core::store::{AuditQuery, Result};
use dtq_core::types::{Actor, AuditAction, AuditEntry, QueueName};
use redis::Value;

use crate::{RedisStore, reply, task_format};

const OPERATION: &str = "audit";

pub(super) async fn audit(store: &RedisStore, query: &AuditQuery) -> Result<Vec<AuditEntry>> {
    let upto = match query.before.as_deref() {
        None => "+".to_owned(),
        Some(position) if task_format::entry_time(position).is_some() => format!("({position}"),
        Some(position) => {
            return Err(dtq_core::store::StoreError::InvalidCursor(position.to_owned()));
        }
    };
    let mut command = redis::cmd("XREVRANGE");
    let limit = i64::try_from(query.limit).unwrap_or(i64::MAX);
    command.arg(store.keys.audit(&query.queue)).arg(upto).arg("-").arg("COUNT").arg(limit);
    let answer = store.router.run(OPERATION, &command).await?;
    reply::list_or_nil(answer)
        .and_then(|entries| entries.into_iter().map(|value| entry(&query.queue, value)).collect())
        .ok_or_else(|| store.router.corrupt(OPERATION, format!("the audit log of {:?} cannot be read", query.queue)))
}

fn entry(queue: &QueueName, value: Value) -> Option<AuditEntry> {
    let (position, fields) = reply::entry(value)?;
    let field = |name| reply::field(&fields, name);
    Some(build!(AuditEntry {
        at: task_format::entry_time(&position)?,
        queue: queue.clone(),
        action: AuditAction::from_name(&field("action")?),
        target: field("target")?,
        tasks: field("tasks")?.parse().ok()?,
        actor: Actor::new(field("actor")?, field("reason")?),
        position,
    }))
}
