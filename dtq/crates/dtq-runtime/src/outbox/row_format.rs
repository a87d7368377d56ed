//! The content of an outbox row.
//!
//! A row that dtq writes is complete: its `options` column is `{"resolved": ..}`, and a relay needs no definition of its task. Any
//! other row has the options of [`CallOptions`] or [`SignalOptions`], and a relay completes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::internal::codec::json;
use dtq_core::types::{
    Delay, FailureHandler, Idempotency, MAX_KEY_LEN, Metadata, NewTask, NonExhaustive, OnConflict, OnDeadLetter,
    QueueName, StoredPolicy, TaskId, Timestamp, Unique, Until, millis,
};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::client::{EnqueueError, new_task};
use crate::registry::payload_check::without_position;
use crate::workflow::SignalError;
use crate::workflow::signals::{EncodedSignal, Recipient};

/// The queue, the name of the task or the signal, the payload and the options.
pub(super) type Columns = (QueueName, String, String, String);

/// The `options` column.
pub(super) enum Options {
    Resolved(Resolved),
    Call(CallOptions),
    Signal(SignalOptions),
}

/// The options of a task in a row that is written in SQL. They are those of `POST /tasks`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CallOptions {
    /// Confirms that the row is meant for another queue than that of its task.
    pub(super) queue: Option<String>,
    pub(super) priority: Option<u8>,
    pub(super) max_attempts: Option<u32>,
    pub(super) ttl: Option<String>,
    pub(super) delay: Option<String>,
    pub(super) at: Option<String>,
    pub(super) idempotency_key: Option<String>,
    pub(super) unique: Option<String>,
    pub(super) group: Option<String>,
    pub(super) meta: Option<Metadata>,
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
    priority: u8,
    policy: StoredPolicy,
    #[serde(skip_serializing_if = "Option::is_none")]
    delay_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    at_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency: Option<StoredIdempotency>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unique: Option<StoredUnique>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    aliases: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ordered: Option<OnDeadLetter>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_failure: Option<FailureHandler>,
    #[serde(default, skip_serializing_if = "Metadata::is_empty")]
    meta: Metadata,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredIdempotency {
    key: String,
    keep_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredUnique {
    key: String,
    until: StoredUntil,
    on_conflict: StoredOnConflict,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StoredUntil {
    Started,
    Finished,
    PeriodMs(u64),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StoredOnConflict {
    Skip,
    Replace,
    Reschedule,
    Error,
    Debounce { wait_ms: u64, max_wait_ms: u64 },
}

impl From<Unique> for StoredUnique {
    fn from(Unique { key, until, on_conflict, _non_exhaustive }: Unique) -> Self {
        let until = match until {
            Until::Started => StoredUntil::Started,
            Until::Finished => StoredUntil::Finished,
            Until::Period(period) => StoredUntil::PeriodMs(millis(period)),
        };
        let on_conflict = match on_conflict {
            OnConflict::Skip => StoredOnConflict::Skip,
            OnConflict::Replace => StoredOnConflict::Replace,
            OnConflict::Reschedule => StoredOnConflict::Reschedule,
            OnConflict::Error => StoredOnConflict::Error,
            OnConflict::Debounce { wait, max_wait } => {
                StoredOnConflict::Debounce { wait_ms: millis(wait), max_wait_ms: millis(max_wait) }
            }
        };
        Self { key, until, on_conflict }
    }
}

impl From<StoredUnique> for Unique {
    fn from(StoredUnique { key, until, on_conflict }: StoredUnique) -> Self {
        let until = match until {
            StoredUntil::Started => Until::Started,
            StoredUntil::Finished => Until::Finished,
            StoredUntil::PeriodMs(period) => Until::Period(Duration::from_millis(period)),
        };
        let on_conflict = match on_conflict {
            StoredOnConflict::Skip => OnConflict::Skip,
            StoredOnConflict::Replace => OnConflict::Replace,
            StoredOnConflict::Reschedule => OnConflict::Reschedule,
            StoredOnConflict::Error => OnConflict::Error,
            StoredOnConflict::Debounce { wait_ms, max_wait_ms } => OnConflict::Debounce {
                wait: Duration::from_millis(wait_ms),
                max_wait: Duration::from_millis(max_wait_ms),
            },
        };
        Unique { key, until, on_conflict, _non_exhaustive: NonExhaustive }
    }
}

/// Rejects a task whose conflicts only its caller could handle.
pub(super) fn check_conflict_rule(task: &NewTask) -> Result<(), EnqueueError> {
    if task.unique.as_ref().is_some_and(|unique| unique.on_conflict == OnConflict::Error) {
        return Err(EnqueueError::Invalid {
            task: task.task.clone(),
            option: "unique",
            rule: "`on_conflict = \"error\"` cannot report a conflict after the commit: use `skip`, or give this call \
                 its own `unique` key",
        });
    }
    Ok(())
}

pub(super) fn write_task(new: NewTask) -> Result<Columns, EnqueueError> {
    check_conflict_rule(&new)?;
    // Names every field, so that a new option needs a decision. Only a workflow creates steps, and only a relay sets the age.
    let NewTask {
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
        step: _,
        age: _,
        _non_exhaustive,
    } = new;
    let (delay_ms, at_ms) = match delay {
        Delay::None => (None, None),
        Delay::After(delay) => (Some(millis(delay)), None),
        Delay::At(at) => (None, Some(at.as_millis())),
    };
    let stored = StoredTask {
        priority: priority.level(),
        policy: (&policy).into(),
        delay_ms,
        at_ms,
        idempotency: idempotency
            .map(|Idempotency { key, keep, _non_exhaustive }| StoredIdempotency { key, keep_ms: millis(keep) }),
        unique: unique.map(StoredUnique::from),
        aliases,
        group,
        ordered,
        on_failure: on_failure.map(Arc::unwrap_or_clone),
        meta: metadata,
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
        Recipient::Key(query) if (1..=MAX_KEY_LEN).contains(&query.key.len()) => {
            let queue = QueueName::new(&query.queue).map_err(|error| invalid(error.to_string()))?;
            let names = query.def.names().map(str::to_owned).collect();
            (queue, Resolved::SignalByKey { names, key: query.key })
        }
        Recipient::Key(_) => return Err(invalid(format!("a workflow key must be 1 to {MAX_KEY_LEN} bytes long"))),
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
    pub(super) fn into_task(self, queue: &QueueName, name: &str, payload: String) -> Result<NewTask, EnqueueError> {
        let delay = self.delay_ms.map(|delay| Delay::After(Duration::from_millis(delay)));
        let idempotency =
            |StoredIdempotency { key, keep_ms }| Idempotency::new(key).keep(Duration::from_millis(keep_ms));
        Ok(NewTask {
            aliases: self.aliases,
            delay: delay.or(self.at_ms.map(|at| Delay::At(Timestamp::from_millis(at)))).unwrap_or_default(),
            idempotency: self.idempotency.map(idempotency),
            unique: self.unique.map(Unique::from),
            group: self.group,
            ordered: self.ordered,
            on_failure: self.on_failure.map(Arc::new),
            metadata: self.meta,
            ..new_task(name, queue.as_str(), self.priority, self.policy.into(), payload)?
        })
    }
}
