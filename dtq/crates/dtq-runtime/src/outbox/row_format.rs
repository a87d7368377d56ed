//! The content of an outbox row.
//!
//! A row that dtq writes is complete: its `options` column is `{"resolved": ..}`, and a relay needs no definition of its task. Any
//! other row has [`Overrides`] or [`SignalOptions`], and a relay completes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::codec::json;
use dtq_core::types::{
    Buildable, CallOrigin, CallStamp, Delay, FailureHandler, Fields, Idempotency, MAX_KEY_LEN, Metadata, NewTask,
    OnDeadLetter, Policy, Priority, QueueName, TaskId, Timestamp, Unique, millis,
};
use serde::de::{DeserializeOwned, Error, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::client::EnqueueError;
use crate::client::overrides::Overrides;
use crate::client::validation::has_valid_key_length;
use crate::registry::payload_check::without_position;
use crate::workflow::SignalError;
use crate::workflow::signals::{EncodedSignal, Recipient};

/// The queue, the name of the task or the signal, the payload and the options. The statement takes them as a JSON array.
pub(super) type Columns = (QueueName, String, String, String);

/// The `options` column.
pub(super) enum Options {
    Resolved(Resolved),
    Call(Box<Overrides>),
    Signal(SignalOptions),
}

/// The recipient of a signal in a row that is written in SQL.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SignalOptions {
    /// The name of the workflow's task.
    pub(super) workflow: Option<String>,
    pub(super) workflow_key: Option<String>,
    pub(super) workflow_id: Option<TaskId>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ResolvedOptions {
    resolved: Resolved,
}

/// What dtq writes. A relay rejects options that it does not know, so the row waits for a relay of a newer version.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Resolved {
    Task(Box<StoredTask>),
    SignalById(TaskId),
    SignalByKey { names: Vec<String>, key: String },
}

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
    #[serde(default, deserialize_with = "strictly", skip_serializing_if = "Option::is_none")]
    unique: Option<Unique>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    aliases: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ordered: Option<OnDeadLetter>,
    #[serde(default, deserialize_with = "strictly", skip_serializing_if = "Option::is_none")]
    on_failure: Option<FailureHandler>,
    #[serde(default, skip_serializing_if = "Metadata::is_empty")]
    meta: Metadata,
    #[serde(skip_serializing_if = "Option::is_none")]
    stamp: Option<CallStamp>,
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

pub(super) fn write_task(new: NewTask) -> Result<Columns, EnqueueError> {
    // Names every field, so that a new option needs a decision. Only workers and relays set the step, the schedule and
    // the age, and `is_limited` is only a hint.
    let Fields::<NewTask> {
        queue,
        task,
        aliases,
        payload,
        priority,
        delay,
        policy,
        idempotency,
        unique,
        group,
        ordered,
        on_failure,
        metadata,
        origin,
        step: _,
        schedule: _,
        is_limited: _,
        age: _,
    } = new.into_fields();
    let (delay, at) = delay.parts();
    let stored = StoredTask {
        priority,
        policy,
        delay_ms: delay.map(millis),
        at_ms: at.map(Timestamp::as_millis),
        idempotency,
        unique,
        aliases,
        group,
        ordered,
        on_failure: on_failure.map(Arc::unwrap_or_clone),
        meta: metadata,
        stamp: origin.stamp,
    };

    // JSON is always UTF-8.
    let payload = String::from_utf8_lossy(&payload).into_owned();
    Ok((queue, task, payload, json(&ResolvedOptions { resolved: Resolved::Task(Box::new(stored)) })))
}

pub(super) fn write_signal(EncodedSignal { recipient, name, value }: EncodedSignal) -> Result<Columns, SignalError> {
    let invalid = |detail: String| SignalError::Invalid { name: name.clone(), detail };
    if name.contains('\0') {
        return Err(invalid("a database cannot store the NUL character in its name".into()));
    }
    let (queue, resolved) = match recipient {
        Recipient::Id(_, id) => (id.queue().clone(), Resolved::SignalById(id)),
        Recipient::Key(query) => {
            if !has_valid_key_length(&query.key) {
                return Err(invalid(format!("a workflow key must be 1 to {MAX_KEY_LEN} bytes long")));
            }
            let queue = QueueName::new(&query.place.queue).map_err(|error| invalid(error.to_string()))?;
            let names = query.def.names().map(str::to_owned).collect();
            (queue, Resolved::SignalByKey { names, key: query.key })
        }
        Recipient::Each(..) => {
            return Err(invalid("an outbox row names one workflow: signal each by its id or its key".into()));
        }
    };
    Ok((queue, name, value.get().to_owned(), json(&ResolvedOptions { resolved })))
}

impl Options {
    /// Parses the column. Its field names show which form it has.
    pub(super) fn read(text: &str) -> Result<Self, String> {
        let fields = field_names("options", text)?;
        let options = if fields.iter().any(|field| field == "resolved") {
            serde_json::from_str(text).map(|ResolvedOptions { resolved }| Self::Resolved(resolved))
        } else if fields.iter().any(|field| field.starts_with("workflow")) {
            serde_json::from_str(text).map(Self::Signal)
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
        build!(NewTask {
            aliases: self.aliases,
            priority: self.priority,
            delay: delay.or(self.at_ms.map(|at| Delay::At(Timestamp::from_millis(at)))).unwrap_or_default(),
            policy: self.policy,
            idempotency: self.idempotency,
            unique: self.unique,
            group: self.group,
            ordered: self.ordered,
            on_failure: self.on_failure.map(Arc::new),
            metadata: self.meta,
            origin: CallOrigin { stamp: self.stamp, ..CallOrigin::default() },
            ..NewTask::new(queue.clone(), name, payload)
        })
    }
}
