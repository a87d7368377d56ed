//! A task in a listing.

use super::id::TaskId;
use super::metadata::Metadata;
use super::name::Priority;
use super::policy::Policy;
use super::record::{Failure, Record};
use super::status::Status;
use super::timestamp::Timestamp;
use super::{buildable, stored_secrets};

buildable!(
    /// A task in a listing: its record without the parts that can be large.
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct TaskSummary {
        /// The task's id, which contains its queue.
        pub id: TaskId,
        /// The task's name.
        pub task: String,
        /// The status.
        pub status: Status,
        /// The current or last attempt. It is 1 before the task starts.
        pub attempt: u32,
        /// The options that are stored with it.
        pub policy: Policy,
        /// The priority.
        pub priority: Priority,
        /// When it was enqueued.
        pub enqueued_at: Timestamp,
        /// When the task got its status. `None` for a running task, and in a summary that was made from a [`Record`].
        pub status_since: Option<Timestamp>,
        /// The first [`TaskSummary::PAYLOAD_PREVIEW`] bytes of the payload, with secrets redacted.
        pub payload_preview: String,
        /// The metadata.
        pub metadata: Metadata,
        /// The idempotency key.
        pub idempotency_key: Option<String>,
        /// The unique key, whether the task still owns it or not.
        pub unique_key: Option<String>,
        /// The group, if the task has one.
        pub group: Option<String>,
        /// When a delayed, retrying or waiting task becomes ready.
        pub due_at: Option<Timestamp>,
        /// What a waiting task waits for, see [`Record::waits_for`].
        pub waits_for: Option<String>,
        /// When it finished.
        pub finished_at: Option<Timestamp>,
        /// The last failure.
        pub last_failure: Option<Failure>,
        /// How often it was requeued by hand.
        pub requeues: u32,
        /// When it was last requeued by hand.
        pub requeued_at: Option<Timestamp>,
        /// True for a step of a workflow. Always false in a summary that was made from a [`Record`].
        pub is_step: bool,
        /// True if it has an `on_failure` task.
        pub has_on_failure: bool,
        /// True when the cancellation of a running task or of a workflow was requested.
        pub cancel_requested: bool,
    }
);

impl TaskSummary {
    /// The maximum length of [`TaskSummary::payload_preview`] in bytes.
    pub const PAYLOAD_PREVIEW: usize = 160;

    /// Returns the unique key, or else the idempotency key.
    pub fn key(&self) -> Option<&str> {
        self.unique_key.as_deref().or(self.idempotency_key.as_deref())
    }

    /// Returns the start of a payload, up to the last whole character.
    #[doc(hidden)]
    pub fn start_of(payload: &[u8]) -> String {
        let start = &payload[..payload.len().min(Self::PAYLOAD_PREVIEW)];
        stored_secrets::redacted_text(start.utf8_chunks().next().map_or("", |chunk| chunk.valid()))
    }
}

impl From<&Record> for TaskSummary {
    fn from(record: &Record) -> Self {
        Self {
            id: record.id.clone(),
            task: record.task.clone(),
            status: record.status,
            attempt: record.attempt,
            policy: record.policy,
            priority: record.priority,
            enqueued_at: record.enqueued_at,
            status_since: None,
            payload_preview: Self::start_of(&record.payload),
            metadata: record.metadata.clone(),
            idempotency_key: record.idempotency_key.clone(),
            unique_key: record.unique_key.clone(),
            group: record.group.clone(),
            due_at: record.due_at,
            waits_for: record.waits_for.clone(),
            finished_at: record.finished_at,
            last_failure: record.last_failure().cloned(),
            requeues: record.requeued.as_ref().map_or(0, |requeued| requeued.times),
            requeued_at: record.requeued.map(|requeued| requeued.at),
            is_step: false,
            has_on_failure: record.on_failure.is_some(),
            cancel_requested: record.cancel_requested,
        }
    }
}
