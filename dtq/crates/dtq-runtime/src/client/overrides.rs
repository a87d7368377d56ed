//! The options of one call. Rust, the command line, the HTTP API and outbox rows all resolve their calls here.

use std::time::Duration;

use bytes::Bytes;
use dtq_core::build;
use dtq_core::types::{
    Delay, Idempotency, Limit, Metadata, NewTask, OwnOptions, Policy, Priority, QueueName, Unique, UniqueMode,
    attempt_limit,
};

use super::EnqueueError;
use crate::task::definition::Defaults;
use crate::task::keys::Keys;

pub(super) const ONLY_FOR_STEPS: &str = "it does not apply to a workflow: set it on the workflow's steps";

/// The options that a call sets itself. All others come from the definition of its task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overrides {
    /// The name of the queue, which may be invalid.
    pub queue: Option<String>,
    /// When the task becomes ready.
    pub delay: Delay,
    /// The keys that replace those built from the arguments.
    pub keys: Keys,
    /// True if the call takes the idempotency key from a task that did not succeed.
    pub(super) replaces_failed: bool,
    pub(crate) priority: Option<u8>,
    pub(crate) max_attempts: Option<u32>,
    pub(super) max_crashes: Option<u32>,
    pub(super) unique_mode: Option<UniqueMode>,
    pub(super) timeout: Option<Limit<Duration>>,
    pub(super) retention: Option<Duration>,
    pub(super) ttl: Option<Duration>,
    pub(super) dead_letter: Option<bool>,
    pub(super) metadata: Metadata,
}

impl Overrides {
    /// Returns the task of a call, without its arguments and its keys. Many calls can share it.
    pub(crate) fn resolve(&self, task: Defaults<'_>) -> Result<NewTask, EnqueueError> {
        let invalid = |option, rule| EnqueueError::Invalid { task: task.name.to_owned(), option, rule };
        let priority = Priority::new(self.priority.unwrap_or(task.priority))
            .map_err(|_| invalid("priority", "priorities range from 0 (lowest) to 9 (highest)"))?;
        let queue = QueueName::new(self.queue.as_deref().unwrap_or(task.queue))?;
        if task.ordered.is_some() && queue.as_str() != task.queue {
            return Err(invalid("queue", "an ordered group exists in only one queue: leave out this option"));
        }
        if task.is_bound_to_queue && queue.as_str() != task.queue {
            return Err(invalid(
                "queue",
                "the limits of the task, or of its `on_failure` task, are counted in its own queue: \
                 leave out this option, or set a priority instead",
            ));
        }
        let has_unique_key = task.has_unique_key || self.keys.unique.is_some();
        if has_unique_key && queue.as_str() != task.queue && !task.is_unknown {
            return Err(invalid(
                "queue",
                "a unique key exists in only one queue: leave out this option, and let the task enqueue its work in \
                 the other queue",
            ));
        }
        if task.idempotency_keep.is_some() && self.keys.idempotency.is_none() && queue.as_str() != task.queue {
            return Err(invalid(
                "queue",
                "the task's idempotency key exists only in its own queue: leave out this option, or move the key to a \
                 workflow that runs the task as a step in the other queue",
            ));
        }
        if task.ordered.is_some() && priority.level() != task.priority {
            return Err(invalid(
                "priority",
                "an ordered task cannot overtake earlier tasks in its group: leave out this option",
            ));
        }
        if task.has_aliases
            && let Some(option) = self.key_option()
        {
            return Err(invalid(
                option,
                "a key belongs to one stored name, so a task with `aliases` cannot have one: \
                 keep its stored name with `name = \"old_name\"` instead",
            ));
        }
        if self.timeout == Some(Limit::AtMost(Duration::ZERO)) {
            return Err(invalid("timeout", "it must be longer than zero"));
        }
        if self.timeout.is_some() && task.is_batch {
            return Err(invalid("timeout", "the tasks of a batch share one timeout: set it in the task's attribute"));
        }
        let keep = self.own_key(task.idempotency_keep).map(|key| key.keep).or(task.idempotency_keep);
        if self.replaces_failed && keep.is_none() {
            return Err(invalid(
                "replace_failed",
                "the call has no idempotency key, so it replaces nothing: set a key",
            ));
        }
        if self.retention.zip(keep).is_some_and(|(retention, keep)| retention < keep) {
            return Err(invalid(
                "retention",
                "a task is kept as long as its idempotency key: shorten the key's `keep` period too",
            ));
        }
        if self.unique_mode.is_some() && !has_unique_key {
            return Err(invalid("unique", "the call has a mode but no unique key: set a key"));
        }
        if task.policy.workflow
            && let Some(option) = self.option_of_steps()
        {
            return Err(invalid(option, ONLY_FOR_STEPS));
        }

        Ok(build!(NewTask {
            priority,
            delay: self.delay,
            policy: self.policy(task.policy),
            own_options: Some(OwnOptions {
                priority: self.priority.is_some(),
                max_attempts: self.max_attempts.is_some(),
                max_crashes: self.max_crashes.is_some(),
                ttl: self.ttl.is_some(),
                retention: self.retention.is_some(),
                dead_letter: self.dead_letter.is_some(),
            }),
            ordered: task.ordered,
            order: task.order,
            replaces_failed: self.replaces_failed,
            is_limited: task.announces_limits && queue.as_str() == task.queue,
            on_failure: task.on_failure,
            metadata: self.metadata.clone(),
            ..NewTask::new(queue, task.name, Bytes::new())
        }))
    }

    /// Returns an option that gives the call an idempotency key or a unique key.
    fn key_option(&self) -> Option<&'static str> {
        if self.keys.idempotency.is_some() {
            Some("idempotency_key")
        } else if self.keys.unique.is_some() {
            Some("unique")
        } else {
            None
        }
    }

    /// Returns an option that a workflow cannot have.
    pub(super) fn option_of_steps(&self) -> Option<&'static str> {
        if self.max_attempts.and_then(attempt_limit).is_some() {
            Some("max_attempts")
        } else if self.max_crashes.is_some() {
            Some("max_crashes")
        } else if self.keys.group.is_some() {
            Some("group")
        } else {
            None
        }
    }

    fn policy(&self, own: Policy) -> Policy {
        let policy = build!(Policy {
            max_attempts: self.max_attempts.map_or(own.max_attempts, attempt_limit),
            max_crashes: self.max_crashes.unwrap_or(own.max_crashes),
            // The worker applies the task's own timeout, so that a corrected one also reaches stored tasks.
            timeout: self.timeout.map(|timeout| timeout.bound().unwrap_or(Duration::ZERO)),
            retention: self.retention.unwrap_or(own.retention),
            keeps_record: self.retention.is_some() || own.keeps_record,
            ttl: self.ttl.or(own.ttl),
            dead_letter: self.dead_letter.unwrap_or(own.dead_letter),
            workflow: own.workflow,
        });
        if own.workflow { policy.for_workflow() } else { policy }
    }

    /// Returns the call's own idempotency key. `keep` is that of the key in the task's attribute, if it has one.
    fn own_key(&self, keep: Option<Duration>) -> Option<Idempotency> {
        Some(self.keys.idempotency.clone()?.or_keep(keep.unwrap_or(Idempotency::DEFAULT_KEEP)))
    }

    /// Gives a resolved task its keys. The call's own keys and mode replace the keys that were `built` from the
    /// arguments, and the definition's `mode`. `keep` is that of the definition's idempotency key.
    pub(crate) fn add_keys(&self, mut task: NewTask, built: Keys, mode: UniqueMode, keep: Option<Duration>) -> NewTask {
        let unique = self.keys.unique.clone().or(built.unique);
        task.unique = unique.map(|key| Unique::new(key, self.unique_mode.unwrap_or(mode)));
        task.group = self.keys.group.clone().or(built.group);
        match self.own_key(keep).or(built.idempotency) {
            Some(key) => task.idempotent(key),
            None => task,
        }
    }
}
