//! The options that are stored with each task.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::buildable;
use super::timestamp::{as_millis, as_optional_millis};

/// The value of `max_attempts` that means no limit, for constants and calls.
pub const UNLIMITED_ATTEMPTS: u32 = u32::MAX;

buildable!(
    /// The options that are stored with each task. The store and the worker enforce them.
    ///
    /// Start with [`Policy::DEFAULT`] and set its fields. In JSON, durations are milliseconds.
    // Definitions, schedules, outbox rows and `on_failure` options all store this JSON, so a new field must be
    // optional.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[cfg_attr(
        feature = "web",
        derive(utoipa::ToSchema),
        schema(description = "The options that are stored with each task.")
    )]
    #[non_exhaustive]
    pub struct Policy {
        /// The maximum number of attempts, if there is a limit; at least 1.
        // `deserialize_with` makes the field required. Otherwise serde would read a missing field as unlimited
        // attempts.
        #[serde(deserialize_with = "Option::deserialize")]
        pub max_attempts: Option<u32>,
        /// The task fails permanently when this many attempts have ended with the loss of their worker; at least 1.
        /// This does not apply to a workflow.
        #[serde(default = "default_max_crashes")]
        pub max_crashes: u32,
        /// The time limit of one attempt, or of a whole workflow. A task stores only that of its call, which is zero if
        /// the call has lifted the limit. Without one, the worker applies the task's own.
        #[serde(rename = "timeout_ms", with = "as_optional_millis", default)]
        #[cfg_attr(feature = "web", schema(value_type = Option<u64>))]
        pub timeout: Option<Duration>,
        /// How long the record and the result of a finished task are kept. With zero nothing is kept.
        #[serde(rename = "retention_ms", with = "as_millis")]
        #[cfg_attr(feature = "web", schema(value_type = u64))]
        pub retention: Duration,
        /// True if the retention was set explicitly, so that the record is never pruned.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        #[doc(hidden)]
        pub keeps_record: bool,
        /// The time to live: the task expires when it has not started this long after it was enqueued.
        #[serde(rename = "ttl_ms", with = "as_optional_millis", default)]
        #[cfg_attr(feature = "web", schema(value_type = Option<u64>))]
        pub ttl: Option<Duration>,
        /// Whether a task that failed permanently is kept as a dead letter.
        pub dead_letter: bool,
        /// True for a workflow. If its caller did not know that, this is false until the workflow starts.
        #[serde(default)]
        pub workflow: bool,
    }
);

const fn default_max_crashes() -> u32 {
    Policy::DEFAULT.max_crashes
}

impl Policy {
    /// 30 attempts, 5 crashes, no timeout, one hour of retention, dead letters kept, no time to live.
    pub const DEFAULT: Self = Self {
        max_attempts: Some(30),
        max_crashes: 5,
        timeout: None,
        retention: Duration::from_secs(3600),
        keeps_record: false,
        ttl: None,
        dead_letter: true,
        workflow: false,
    };

    /// How long dead letters are kept, unless their retention is longer: 30 days.
    pub const DEAD_LETTER_RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);

    /// Returns true if no retry may follow this attempt. The first attempt is 1.
    pub fn is_last_attempt(&self, attempt: u32) -> bool {
        self.max_attempts.is_some_and(|limit| attempt >= limit)
    }

    /// Returns this policy for a workflow. Only its function ends a workflow, so it has no attempt limit.
    #[must_use]
    #[doc(hidden)]
    pub fn for_workflow(self) -> Self {
        Self { max_attempts: None, workflow: true, ..self }
    }

    /// Returns the timeout that applies to a stored task, if its definition has `own`.
    #[doc(hidden)]
    pub fn timeout_or(&self, own: Option<Duration>) -> Option<Duration> {
        self.timeout.or(own).filter(|timeout| !timeout.is_zero())
    }

    /// Returns the time limit of one attempt.
    #[doc(hidden)]
    pub fn attempt_timeout(&self) -> Option<Duration> {
        if self.workflow { None } else { self.timeout }
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// Converts the value of a `max_attempts` option to that of [`Policy::max_attempts`].
pub const fn attempt_limit(attempts: u32) -> Option<u32> {
    if attempts == UNLIMITED_ATTEMPTS { None } else { Some(attempts) }
}
