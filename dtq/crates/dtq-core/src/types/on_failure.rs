//! The task that the store enqueues when another one fails permanently.

use serde::{Deserialize, Serialize};

use super::NonExhaustive;
use super::id::TaskId;
use super::name::Priority;
use super::options::{NewTask, Policy, StoredPolicy};
use super::record::Failure;

/// The task of an `on_failure` option. It runs in the queue of the failed task, and inherits its metadata.
///
/// Its only argument is a JSON object with the `id`, the `args` and the `error` of the failed task. See
/// [`FailedTask`].
///
/// [`FailedTask`]: https://docs.rs/dtq/latest/dtq/struct.FailedTask.html
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct FailureHandler {
    /// The name of the task.
    pub task: String,
    /// The name of its argument.
    pub argument: String,
    /// Its priority.
    pub priority: Priority,
    /// Its options.
    pub policy: Policy,
    #[doc(hidden)]
    pub _non_exhaustive: NonExhaustive,
}

impl FailureHandler {
    /// Creates a handler with the default priority and policy.
    pub fn new(task: impl Into<String>, argument: impl Into<String>) -> Self {
        Self {
            task: task.into(),
            argument: argument.into(),
            priority: Priority::default(),
            policy: Policy::DEFAULT,
            _non_exhaustive: NonExhaustive,
        }
    }

    /// Returns the task to enqueue for a failed task with these encoded arguments. `lua/on_failure.lua` does the same
    /// on Redis.
    #[doc(hidden)]
    pub fn task_for(&self, id: &TaskId, arguments: &[u8], error: &Failure) -> NewTask {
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

/// The JSON form.
#[derive(Serialize, Deserialize)]
struct Stored {
    task: String,
    argument: String,
    priority: u8,
    #[serde(flatten)]
    policy: StoredPolicy,
}

impl From<FailureHandler> for Stored {
    fn from(FailureHandler { task, argument, priority, policy, _non_exhaustive: _ }: FailureHandler) -> Self {
        Self { task, argument, priority: priority.level(), policy: (&policy).into() }
    }
}

impl From<Stored> for FailureHandler {
    fn from(Stored { task, argument, priority, policy }: Stored) -> Self {
        Self {
            task,
            argument,
            priority: Priority::new(priority).unwrap_or_default(),
            policy: policy.into(),
            _non_exhaustive: NonExhaustive,
        }
    }
}
