//! Reads the audit log.

use redis::Value;

use crate::store::redis::RedisStore;
use crate::store::redis::reply;
use crate::store::redis::task_format;
use crate::store::{AuditQuery, Result};
use crate::types::{Actor, AuditAction, AuditEntry, QueueName};

const OPERATION: &str = "audit";

pub(super) async fn audit(store: &RedisStore, query: &AuditQuery) -> Result<Vec<AuditEntry>> {
    let upto = match query.before.as_deref() {
        None => "+".to_owned(),
        Some(position) if task_format::entry_time(position).is_some() => format!("({position}"),
        Some(position) => {
            return Err(crate::store::StoreError::InvalidCursor(position.to_owned()));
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
    Some(AuditEntry {
        at: task_format::entry_time(&position)?,
        queue: queue.clone(),
        action: AuditAction::from_name(&field("action")?),
        target: field("target")?,
        tasks: field("tasks")?.parse().ok()?,
        actor: Actor { name: field("actor")?, reason: field("reason")? },
        position,
    })
}
