//! Builds the call of an operation.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Map, Value, json};

use crate::types::{Actor, AuditAction, QueueName, Timestamp};

/// The longest duration that a server receives: a hundred years.
const MAX_MILLIS: u64 = 100 * 366 * 24 * 3600 * 1000;

/// A call of an operation.
#[derive(Debug, Default)]
#[must_use]
pub struct Request {
    /// The name of the operation.
    pub operation: &'static str,
    /// The name of the call in errors and metrics.
    pub label: &'static str,
    /// The queue, unless the operation concerns the whole store.
    pub queue: Option<QueueName>,
    /// The JSON object.
    pub fields: Map<String, Value>,
    /// Payloads and other binary data.
    pub attachments: Vec<Bytes>,
    /// True if the operation creates its queue if it does not exist.
    pub creates_queue: bool,
    /// True if the request must survive a failover. It may be sent twice, so the server has to recognize a copy.
    pub is_replicated: bool,
}

impl Request {
    /// Starts a request that concerns the whole store.
    pub fn new(operation: &'static str) -> Self {
        Self { operation, label: operation, ..Self::default() }
    }

    /// Starts a request that concerns one queue.
    pub fn in_queue(operation: &'static str, queue: &QueueName) -> Self {
        Self { queue: Some(queue.clone()), ..Self::new(operation) }
    }

    /// Gives the call another name in errors and metrics than that of its operation.
    pub fn labelled(self, label: &'static str) -> Self {
        Self { label, ..self }
    }

    /// Adds the fields of a JSON object.
    pub fn with(mut self, object: Value) -> Self {
        if let Value::Object(fields) = without_nulls(object) {
            self.fields.extend(fields);
        }
        self
    }

    /// Adds an attachment, and returns its position.
    pub fn attach(&mut self, bytes: Bytes) -> usize {
        self.attachments.push(bytes);
        self.attachments.len()
    }
}

/// Removes the fields that are `null`, at any depth. In SQL and Lua, only a missing field has no value.
pub fn without_nulls(mut value: Value) -> Value {
    fn remove(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                fields.retain(|_, field| !field.is_null());
                fields.values_mut().for_each(remove);
            }
            Value::Array(items) => items.iter_mut().for_each(remove),
            _ => {}
        }
    }
    remove(&mut value);
    value
}

/// Returns the object for an entry of the audit log.
pub fn audit(action: AuditAction, target: &str, actor: &Actor) -> Value {
    json!({ "action": action.as_str(), "target": target, "actor": actor.name, "reason": actor.reason })
}

/// Converts to milliseconds, rounded up, and at most a hundred years.
pub fn millis(duration: Duration) -> u64 {
    crate::types::millis(duration).min(MAX_MILLIS)
}

/// Converts to milliseconds since the epoch, within the range that every server keeps exactly.
pub fn instant(at: Timestamp) -> i64 {
    at.as_millis().clamp(0, Timestamp::NEVER.as_millis())
}

/// Converts the size of a page, for which callers may pass `usize::MAX`.
pub fn count(limit: usize) -> u32 {
    limit.try_into().unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_up_and_bounded() {
        assert_eq!((millis(Duration::from_nanos(1)), millis(Duration::MAX)), (1, MAX_MILLIS));
    }
}
