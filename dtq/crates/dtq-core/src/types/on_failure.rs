//! The task that the store enqueues when another one fails permanently.

use serde::{Deserialize, Serialize};

use super::buildable;
use super::id::TaskId;
use super::name::Priority;
use super::options::NewTask;
use super::policy::Policy;
use super::record::Failure;

buildable!(
    /// The task of an `on_failure` option. It runs in the queue of the failed task, and inherits its metadata.
    ///
    /// Its only argument is a JSON object with the `id`, the `args` and the `error` of the failed task. See
    /// [`FailedTask`].
    ///
    /// [`FailedTask`]: https://docs.rs/dtq/latest/dtq/struct.FailedTask.html
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    #[non_exhaustive]
    pub struct FailureHandler {
        /// The name of the task.
        pub task: String,
        /// The name of its argument.
        pub argument: String,
        /// Its priority.
        pub priority: Priority,
        /// Its options.
        #[serde(flatten)]
        pub policy: Policy,
    }
);

impl FailureHandler {
    /// Creates a handler with the default priority and policy.
    pub fn new(task: impl Into<String>, argument: impl Into<String>) -> Self {
        Self { task: task.into(), argument: argument.into(), priority: Priority::default(), policy: Policy::DEFAULT }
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
            policy: self.policy,
            ..NewTask::new(id.queue().clone(), &self.task, payload)
        }
    }
}
