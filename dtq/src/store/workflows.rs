//! The history, steps and signals of workflows.

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::errors::Result;
use crate::internal::codec;
use crate::types::{Lease, NewTask, TaskId, Timestamp};

/// The operations that a workflow needs in addition to those of a task.
#[async_trait]
pub trait WorkflowStore: Send + Sync {
    /// Returns the history of a workflow. It is empty if the workflow has not started, or if its record is deleted.
    async fn history(&self, workflow: &TaskId) -> Result<History>;

    /// Stores what an attempt of a workflow has done, and enqueues its steps, in one transition. A depth limit does not
    /// apply to them. Returns false if the lease is not current, or if a failover has lost known entries; then nothing changes.
    ///
    /// If another task has a key of a step, the step ends as that task did, or as `failed` if that task has not ended. The end
    /// of a step, whatever the cause, is a message to the workflow. It resumes the workflow if no other task of the call is
    /// unfinished.
    async fn advance(&self, advance: AdvanceRequest) -> Result<bool>;

    /// Returns the unfinished steps of a workflow: the number of the call, and the task.
    async fn unfinished_steps(&self, workflow: &TaskId) -> Result<Vec<(u32, TaskId)>>;

    /// Sends a signal to a workflow, and resumes it. Returns false if the workflow is finished or unknown.
    async fn signal(&self, signal: Signal) -> Result<bool>;
}

/// What a store keeps about a workflow until its record is deleted.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The reason, if the cancellation of the workflow was requested.
    pub cancel: Option<String>,
    /// The entries of all [`AdvanceRequest::entries`], in order.
    pub entries: Vec<Bytes>,
    /// The messages to the workflow, in order, with the times at which they were stored.
    pub messages: Vec<(Timestamp, Message)>,
    /// The number of messages that resume the workflow.
    pub wakes: u64,
}

/// A message to a workflow, stored as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// The time came for which the workflow was suspended.
    Timer,
    /// The failed workflow was requeued.
    Requeued,
    /// A step has succeeded: its number, the position of one of many tasks, and the result.
    Ended(u32, Option<u32>, Box<RawValue>),
    /// A step has ended otherwise: its number, the position of one of many tasks, the task, its status, and its last error
    /// message.
    Failed(u32, Option<u32>, TaskId, String, String),
    /// The same for a step that was not enqueued, because another task has its key. The fields are those of that task.
    Refused(u32, Option<u32>, TaskId, String, String),
    /// A client has sent a signal: its name and value.
    Signal(String, Box<RawValue>),
}

impl Message {
    /// Returns the JSON text of a signal.
    pub(crate) fn signal<T: Serialize + ?Sized>(name: &str, value: &T) -> Result<Bytes, String> {
        let value = String::from_utf8(codec::encode(value)?.to_vec()).map_err(|error| error.to_string())?;
        let value = RawValue::from_string(value).map_err(|error| error.to_string())?;
        codec::encode(&Self::Signal(name.to_owned(), value))
    }
}

/// A request to store what an attempt of a workflow has done.
#[derive(Debug, Clone)]
pub struct AdvanceRequest {
    /// The lease of the attempt.
    pub lease: Lease,
    /// The number of entries that the history has already, so that a repeated request is recognised.
    pub known: usize,
    /// New entries, at least one.
    pub entries: Vec<Bytes>,
    /// The steps to enqueue, at most [`BATCH`](super::BATCH). Each has [`NewTask::step`], or is no step and only enqueued.
    pub steps: Vec<NewTask>,
}

/// What a workflow waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suspension {
    /// The first time for which it waits.
    pub until: Option<Timestamp>,
    /// The [`History::wakes`] that the attempt has read.
    pub seen: u64,
    /// The number of entries that the attempt has read or stored. If a failover has lost some, the workflow is due at once.
    pub known: usize,
    /// The steps and signals for which it waits, for people.
    pub waits_for: String,
}

/// A request to send a signal to a workflow.
#[derive(Debug, Clone)]
pub struct Signal {
    /// The workflow.
    pub workflow: TaskId,
    /// A random text, so that a repeated request is recognised.
    pub id: String,
    /// The signal as a JSON text of a [`Message`].
    pub message: Bytes,
}
