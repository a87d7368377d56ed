//! The task that the store enqueues when another one fails permanently.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::id::TaskId;
use super::name::Priority;
use super::options::{NewTask, Policy};
use super::record::Failure;

/// The task of an `on_failure` option. It runs in the queue of the failed task, and inherits its metadata.
///
/// Its only argument is a JSON object with the `id`, the `args` and the `error` of the failed task. See
/// [`FailedTask`](crate::FailedTask).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
#[non_exhaustive]
pub struct FailureHandler {
    /// The name of the task.
    pub task: String,
    /// The name of its argument.
    pub argument: String,
    /// Its priority.
    pub priority: Priority,
    /// Its options.
    pub policy: Policy,
}

impl FailureHandler {
    /// Creates a handler with the default priority and policy.
    pub fn new(task: impl Into<String>, argument: impl Into<String>) -> Self {
        Self { task: task.into(), argument: argument.into(), priority: Priority::default(), policy: Policy::DEFAULT }
    }

    /// Returns the task to enqueue for a failed task with these encoded arguments. `lua/on_failure.lua` does the same on Redis.
    #[cfg_attr(not(feature = "sqlite"), allow(dead_code))]
    pub(crate) fn task_for(&self, id: &TaskId, arguments: &[u8], error: &Failure) -> NewTask {
        let argument = serde_json::Value::from(self.argument.as_str());
        let error = serde_json::json!(error);
        let opening = format!(r#"{{{argument}:{{"id":"{id}","error":{error},"args":"#);
        let payload = [opening.as_bytes(), arguments, b"}}"].concat();
        NewTask {
            priority: self.priority,
            policy: self.policy.clone(),
            ..NewTask::new(id.queue().clone(), &self.task, payload)
        }
    }
}

/// The JSON form. Durations are in milliseconds.
#[derive(Serialize, Deserialize)]
struct Stored {
    task: String,
    argument: String,
    priority: u8,
    max_attempts: u32,
    timeout_ms: Option<u64>,
    retention_ms: u64,
    dead_letter: bool,
    ttl_ms: Option<u64>,
}

impl From<FailureHandler> for Stored {
    fn from(FailureHandler { task, argument, priority, policy }: FailureHandler) -> Self {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        Self {
            task,
            argument,
            priority: priority.level(),
            max_attempts: policy.max_attempts,
            timeout_ms: policy.timeout.map(millis),
            retention_ms: millis(policy.retention),
            dead_letter: policy.dead_letter,
            ttl_ms: policy.ttl.map(millis),
        }
    }
}

impl From<Stored> for FailureHandler {
    fn from(stored: Stored) -> Self {
        let policy = Policy {
            max_attempts: stored.max_attempts,
            timeout: stored.timeout_ms.map(Duration::from_millis),
            retention: Duration::from_millis(stored.retention_ms),
            dead_letter: stored.dead_letter,
            ttl: stored.ttl_ms.map(Duration::from_millis),
        };
        let priority = Priority::new(stored.priority).unwrap_or_default();
        Self { task: stored.task, argument: stored.argument, priority, policy }
    }
}
