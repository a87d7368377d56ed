//! The content of an outbox row.
//!
//! A row that dtq writes is complete: its `options` column is `{"resolved": ..}`, and a relay needs no definition of
//! its task. Any other row has [`Overrides`], and a relay completes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::codec::json;
use dtq_core::types::{
    Buildable, Delay, FailureHandler, Fields, Idempotency, Metadata, NewTask, PayloadHashes, Policy, Priority,
    QueueName, Timestamp, Unique, millis,
};
use serde::de::{DeserializeOwned, Error, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::client::overrides::Overrides;
use crate::registry::payload_check::without_position;

/// The queue, the name of the task, the payload and the options. The statement takes them as a JSON array.
pub(super) type Columns = (QueueName, String, String, String);

/// The `options` column.
pub(super) enum Options {
    Resolved(Box<StoredTask>),
    Call(Box<Overrides>),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ResolvedOptions {
    resolved: Box<StoredTask>,
}

/// What dtq writes. A relay rejects options that it does not know, so the row waits for a relay of a newer version.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StoredTask {
    priority: Priority,
    #[serde(deserialize_with = "strictly")]
    policy: Policy,
    #[serde(skip_serializing_if = "Option::is_none")]
    delay_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    at_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency: Option<Idempotency>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    replace_failed: bool,
    /// The task's own hash and then the others, as texts, because a JSON column may round large numbers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    hashes: Vec<String>,
    #[serde(default, deserialize_with = "strictly", skip_serializing_if = "Option::is_none")]
    unique: Option<Unique>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(default, deserialize_with = "strictly", skip_serializing_if = "Option::is_none")]
    on_failure: Option<FailureHandler>,
    #[serde(default, skip_serializing_if = "Metadata::is_empty")]
    meta: Metadata,
}

/// Deserializes a value, and rejects unknown fields. Its type cannot have `deny_unknown_fields`, because the type's
/// other readers must ignore them.
fn strictly<'de, D: Deserializer<'de>, T: Serialize + DeserializeOwned>(deserializer: D) -> Result<T, D::Error> {
    let stored = Value::deserialize(deserializer)?;
    let value = T::deserialize(&stored).map_err(Error::custom)?;
    match lost_field(&stored, &serde_json::to_value(&value).map_err(Error::custom)?) {
        Some(name) => {
            Err(Error::custom(format!("unknown field `{name}`; upgrade dtq in the programs that run a relay")))
        }
        None => Ok(value),
    }
}

/// Returns a field at any depth that has a value in `stored`, and is missing from `decoded`.
fn lost_field<'a>(stored: &'a Value, decoded: &Value) -> Option<&'a str> {
    for (name, value) in stored.as_object()? {
        if value.is_null() {
            continue;
        }
        let Some(known) = decoded.get(name) else { return Some(name.as_str()) };
        if let Some(nested) = lost_field(value, known) {
            return Some(nested);
        }
    }
    None
}

pub(super) fn write_task(new: NewTask) -> Columns {
    // Names every field, so that a new option needs a decision. Ordered tasks are refused, only workers and relays set
    // the step, the refusal, the schedule and the age, only the HTTP API has submitters, `is_limited` is only a hint,
    // and no store reads `own_options`.
    let Fields::<NewTask> {
        queue,
        task,
        payload,
        priority,
        delay,
        policy,
        idempotency,
        replaces_failed,
        hashes,
        unique,
        group,
        on_failure,
        metadata,
        ordered: _,
        order: _,
        submitter: _,
        refusal: _,
        step: _,
        schedule: _,
        is_limited: _,
        own_options: _,
        age: _,
    } = new.into_fields();
    let stored = StoredTask {
        priority,
        policy,
        delay_ms: delay.duration().map(millis),
        at_ms: delay.instant().map(Timestamp::as_millis),
        idempotency,
        replace_failed: replaces_failed,
        hashes: hashes.iter().flat_map(PayloadHashes::all).map(|hash| hash.to_string()).collect(),
        unique,
        group,
        on_failure: on_failure.map(Arc::unwrap_or_clone),
        meta: metadata,
    };

    // JSON is always UTF-8.
    let payload = String::from_utf8_lossy(&payload).into_owned();
    (queue, task, payload, json(&ResolvedOptions { resolved: Box::new(stored) }))
}

impl Options {
    /// Parses the column. Its field names show which form it has.
    pub(super) fn read(text: &str) -> Result<Self, String> {
        let fields = field_names("options", text)?;
        let options = if fields.iter().any(|field| field == "resolved") {
            serde_json::from_str(text).map(|ResolvedOptions { resolved }| Self::Resolved(resolved))
        } else if fields.iter().any(|field| field.starts_with("workflow")) {
            return Err("an outbox only enqueues: to signal a workflow, enqueue a task that sends the signal".into());
        } else {
            serde_json::from_str(text).map(Self::Call)
        };
        options.map_err(|error| format!("`options` is invalid: {}", without_position(&error.to_string())))
    }
}

/// Returns the names of the fields in a column that must be a JSON object.
pub(super) fn field_names(column: &str, json: &str) -> Result<Vec<String>, String> {
    let fields = serde_json::from_str::<BTreeMap<String, IgnoredAny>>(json);
    Ok(fields.map_err(|error| format!("`{column}` is not a JSON object such as {{}}: {error}"))?.into_keys().collect())
}

impl StoredTask {
    pub(super) fn into_task(self, queue: &QueueName, name: &str, payload: String) -> NewTask {
        let delay = self.delay_ms.map(|delay| Delay::After(Duration::from_millis(delay)));
        let mut hashes = self.hashes.iter().filter_map(|hash| hash.parse().ok());
        build!(NewTask {
            priority: self.priority,
            delay: delay.or(self.at_ms.map(|at| Delay::At(Timestamp::from_millis(at)))).unwrap_or_default(),
            policy: self.policy,
            idempotency: self.idempotency,
            replaces_failed: self.replace_failed,
            hashes: hashes.next().map(|own| PayloadHashes { own, others: hashes.collect() }),
            unique: self.unique,
            group: self.group,
            on_failure: self.on_failure.map(Arc::new),
            metadata: self.meta,
            ..NewTask::new(queue.clone(), name, payload)
        })
    }
}
