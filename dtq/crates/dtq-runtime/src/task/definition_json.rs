//! The JSON form of a task's definition. Workers store it, so that programs without the task function can enqueue the task.

use std::collections::BTreeMap;
use std::sync::Arc;

use dtq_core::types::{Backoff, FailureHandler, OnDeadLetter, attempt_limit, millis};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::definition::TaskDef;

/// The options and arguments of a task function.
// A worker of another version may have stored it, so a new field must be optional.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Definition))]
pub struct DefinitionView {
    pub(crate) name: String,
    pub(crate) aliases: Vec<String>,
    pub(crate) queue: String,
    pub(crate) priority: u8,
    /// `null` if there is no limit, as for a workflow.
    pub(crate) max_attempts: Option<u32>,
    pub(crate) timeout_ms: Option<u64>,
    pub(crate) retention_ms: u64,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) dead_letter: bool,
    pub(crate) concurrency: Option<u32>,
    /// `null` for a workflow.
    pub(crate) backoff: Option<String>,
    /// A template over the arguments, such as `order-{order}`.
    pub(crate) idempotency_key: Option<String>,
    /// The template of the unique key.
    pub(crate) unique: Option<String>,
    /// True if `unique` is the key of the `debounce` option.
    #[serde(default)]
    pub(crate) debounced: bool,
    /// The template of the group.
    pub(crate) group: Option<String>,
    /// `null` unless the groups are ordered. Otherwise, what a dead letter does to its group.
    pub(crate) ordered: Option<OnDeadLetter>,
    /// The name and the options of the task that is enqueued when this one fails permanently.
    #[cfg_attr(feature = "web", schema(value_type = Option<Object>))]
    pub(crate) on_failure: Option<FailureHandler>,
    pub(crate) workflow: bool,
    pub(crate) blocking: bool,
    pub(crate) batch: bool,
    pub(crate) arguments: Vec<String>,
    pub(crate) argument_aliases: Vec<String>,
    /// The arguments that are secrets. Only a program with the task function can encode them.
    pub(crate) secret_arguments: Vec<String>,
    pub(crate) schedule: Option<String>,
    /// The source file of the task function.
    pub(crate) file: String,
    pub(crate) line: u32,
}

impl DefinitionView {
    pub fn new(def: &TaskDef) -> Self {
        let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        Self {
            name: def.name.to_owned(),
            aliases: owned(def.aliases),
            queue: def.queue.to_owned(),
            priority: def.priority,
            max_attempts: attempt_limit(def.policy().max_attempts),
            timeout_ms: def.timeout.map(millis),
            retention_ms: millis(def.retention),
            ttl_ms: def.ttl.map(millis),
            dead_letter: def.dead_letter,
            concurrency: def.concurrency,
            backoff: backoff(def),
            idempotency_key: def.idempotency_key.map(str::to_owned),
            unique: def.unique.map(str::to_owned),
            debounced: def.debounced,
            group: def.group.map(str::to_owned),
            ordered: def.ordered,
            on_failure: def.failure_handler().map(Arc::unwrap_or_clone),
            workflow: def.workflow,
            blocking: def.blocking,
            batch: def.batch.is_some(),
            arguments: owned(def.arguments),
            argument_aliases: owned(def.argument_aliases),
            secret_arguments: owned(def.secret_arguments),
            schedule: recurrence(def),
            file: def.location.file().to_owned(),
            line: def.location.line(),
        }
    }

    /// Returns an error if arguments that were written as JSON have a secret that would be stored as a plain value.
    pub(crate) fn reject_plain_secrets(&self, payload: &[u8]) -> Result<(), String> {
        if self.secret_arguments.is_empty() {
            return Ok(());
        }
        let arguments: BTreeMap<String, Option<IgnoredAny>> =
            serde_json::from_slice(payload).map_err(|error| error.to_string())?;
        match self.secret_arguments.iter().find(|name| arguments.get(*name).is_some_and(Option::is_some)) {
            Some(name) => Err(format!(
                "the argument `{name}` is a secret, which only a program with the task function can protect: use the command \
                 line or the HTTP API of that program"
            )),
            None => Ok(()),
        }
    }
}

/// Formats the backoff of a task. A workflow has none.
pub fn backoff(def: &TaskDef) -> Option<String> {
    let show = humantime::format_duration;
    (!def.workflow).then(|| match &def.backoff {
        Backoff::Exponential { base, factor, cap, jitter } => {
            format!("exponential {} x{factor} to {} ±{:.0}%", show(*base), show(*cap), jitter * 100.0)
        }
        Backoff::Linear { step, cap } => format!("linear {} to {}", show(*step), show(*cap)),
        Backoff::Fixed(delay) => format!("fixed {}", show(*delay)),
        Backoff::Custom(_) => "custom function".into(),
    })
}

/// Formats the schedule of a task.
pub fn recurrence(def: &TaskDef) -> Option<String> {
    Some(def.recurrence().ok()??.to_string())
}
