//! The JSON form of a record.

use serde::{Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

use super::millis;
use crate::types::{
    Attempt, LogLine, Metadata, Priority, Progress, QueueName, Record, Status, TaskId, Timestamp, stored_secrets,
};

/// Serializes the record as one flat JSON object. Arguments, result and checkpoint are JSON values without secrets,
/// times are RFC 3339 texts in UTC, and durations are milliseconds.
impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        RecordJson::new(self).serialize(serializer)
    }
}

/// The fields that every task has.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
pub struct RecordJson {
    id: TaskId,
    task: String,
    queue: QueueName,
    status: Status,
    /// The current or last attempt. It is 1 before the task starts.
    attempt: u32,
    /// `null` if the attempts are unlimited, as for a workflow.
    max_attempts: Option<u32>,
    priority: Priority,
    #[cfg_attr(feature = "web", schema(value_type = Option<RawJson>))]
    payload: RawJson,
    result: Option<RawJson>,
    /// String key-value pairs, such as a request id.
    #[cfg_attr(feature = "web", schema(value_type = std::collections::BTreeMap<String, String>))]
    meta: Metadata,
    idempotency_key: Option<String>,
    unique_key: Option<String>,
    /// The group, if the task has one.
    group: Option<String>,
    enqueued_at: Timestamp,
    due_at: Option<Timestamp>,
    /// What the task is waiting for: the steps and signals of a workflow, or the earlier tasks of an ordered group.
    waits_for: Option<String>,
    /// The workflow that created this task as one of its steps.
    parent: Option<TaskId>,
    /// While it waits in an ordered group or for its unique key: the task whose turn it is.
    blocked_by: Option<TaskId>,
    /// When the running or successful attempt was claimed.
    started_at: Option<Timestamp>,
    /// The worker of that attempt.
    worker: Option<String>,
    finished_at: Option<Timestamp>,
    cancel_requested: bool,
    /// How many times the task was requeued.
    requeues: u32,
    /// When its dead letter was discarded.
    discarded_at: Option<Timestamp>,
    /// The task that runs instead, if a later call with its unique key has superseded this one.
    superseded_by: Option<TaskId>,
    /// The timeout that its call has set, or 0 if the call has lifted the limit. With `null`, the worker applies the
    /// task's own.
    timeout_ms: Option<u64>,
    ttl_ms: Option<u64>,
    retention_ms: u64,
    /// Whether the task is kept as a dead letter if it fails permanently.
    dead_letter: bool,
    progress: Option<Progress>,
    checkpoint: Option<RawJson>,
    /// The unsuccessful attempts, oldest first.
    attempts: Vec<Attempt>,
    log: Vec<LogLine>,
}

impl RecordJson {
    /// Copies a record, and redacts its secrets.
    pub fn new(record: &Record) -> Self {
        Self {
            id: record.id.clone(),
            task: record.task.clone(),
            queue: record.id.queue().clone(),
            status: record.status,
            attempt: record.attempt,
            max_attempts: record.policy.max_attempts,
            priority: record.priority,
            payload: RawJson::new(&record.payload),
            result: record.result.as_deref().map(RawJson::new),
            meta: record.metadata.clone(),
            idempotency_key: record.idempotency_key.clone(),
            unique_key: record.unique_key.clone(),
            group: record.group.clone(),
            enqueued_at: record.enqueued_at,
            due_at: record.due_at,
            waits_for: record.waits_for.clone(),
            parent: record.parent.clone(),
            blocked_by: record.blocked_by.clone(),
            started_at: record.started_at,
            worker: record.worker.as_ref().map(ToString::to_string),
            finished_at: record.finished_at,
            cancel_requested: record.cancel_requested,
            requeues: record.requeued.map_or(0, |requeued| requeued.times),
            discarded_at: record.discarded_at,
            superseded_by: record.superseded_by(),
            timeout_ms: record.policy.timeout.map(millis),
            ttl_ms: record.policy.ttl.map(millis),
            retention_ms: millis(record.policy.retention),
            dead_letter: record.policy.dead_letter,
            progress: record.progress.clone(),
            checkpoint: record.checkpoint.as_deref().map(RawJson::new),
            attempts: record.attempts.clone(),
            log: record.log.clone(),
        }
    }
}

/// Stored JSON on one line, with all its digits. Each secret is the string `"[redacted]"`.
#[derive(Serialize)]
pub struct RawJson(Box<RawValue>);

impl RawJson {
    /// Text that is not JSON becomes a JSON string.
    pub fn new(bytes: &[u8]) -> Self {
        let text = stored_secrets::redacted_text(bytes);
        let json = match serde_json::from_str::<&RawValue>(&text) {
            // JSON allows line breaks only outside of strings, where they can be replaced by spaces.
            Ok(valid) if valid.get().contains(['\n', '\r']) => {
                RawValue::from_string(valid.get().replace(['\n', '\r'], " "))
            }
            Ok(valid) => Ok(valid.to_owned()),
            Err(_) => to_raw_value(&text),
        };
        json.map_or_else(|_| Self::null(), Self)
    }

    /// Returns `null`.
    pub fn null() -> Self {
        Self(RawValue::NULL.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_json_stays_exact_and_on_one_line() {
        for (stored, shown) in [
            (r#"{"n":340282366920938463463374607431768211455}"#, r#"{"n":340282366920938463463374607431768211455}"#),
            (r#"{"n":1e-320,"z":-0.0,"e":[]}"#, r#"{"n":1e-320,"z":-0.0,"e":[]}"#),
            ("{\n \"a\":\r\n 1}", "{  \"a\":   1}"),
            ("no json\n\u{1b}", r#""no json\n\u001b""#),
            ("\"a\nb\"", r#""\"a\nb\"""#),
            ("", r#""""#),
        ] {
            assert_eq!(RawJson::new(stored.as_bytes()).0.get(), shown);
        }
    }
}
