//! The JSON form of a task's definition. `--json` prints it, workers store it, and `admin/enqueue_by_name.rs` reads it.

use std::time::Duration;

use serde_json::{Value, json};

use super::definition::TaskDef;
use crate::types::Backoff;

/// Returns the object of a task definition.
pub(crate) fn object(def: &TaskDef) -> Value {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    json!({
        "name": def.name,
        "aliases": def.aliases,
        "queue": def.queue,
        "priority": def.priority,
        "max_attempts": def.max_attempts,
        "timeout_ms": def.timeout.map(millis),
        "retention_ms": millis(def.retention),
        "ttl_ms": def.ttl.map(millis),
        "dead_letter": def.dead_letter,
        "concurrency": def.concurrency,
        "backoff": backoff(&def.backoff),
        "idempotency_key": def.idempotency_key,
        "unique": def.unique,
        "group": def.group,
        "workflow": def.workflow,
        "blocking": def.blocking,
        "batch": def.batch.is_some(),
        "arguments": def.arguments,
        "argument_aliases": def.argument_aliases,
        "schedule": recurrence(def),
        "file": def.location.file(),
        "line": def.location.line(),
    })
}

pub(crate) fn backoff(backoff: &Backoff) -> String {
    let show = humantime::format_duration;
    match backoff {
        Backoff::Exponential { base, factor, cap, jitter } => {
            format!("exponential {} x{factor} to {} ±{:.0}%", show(*base), show(*cap), jitter * 100.0)
        }
        Backoff::Linear { step, cap } => format!("linear {} to {}", show(*step), show(*cap)),
        Backoff::Fixed(delay) => format!("fixed {}", show(*delay)),
        Backoff::Custom(_) => "own function".into(),
    }
}

/// Formats the schedule of a task.
pub(crate) fn recurrence(def: &TaskDef) -> Option<String> {
    Some(def.recurrence().ok()??.to_string())
}
