//! Calls of a task by its name, with arguments as JSON: from the command line, the HTTP API and outbox rows.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dtq_core::store::StoreError;
use dtq_core::types::{
    Delay, Metadata, NewTask, NonExhaustive, Policy, Priority, QueueName, finite_attempts, stored_secrets,
};

use crate::client::validation::check_order_overrides;
use crate::client::{Client, EnqueueError, new_task};
use crate::registry::payload_check::{self, PayloadError};
use crate::registry::signature::Signature;
use crate::registry::{Keys, Registry};
use crate::task::definition_json::DefinitionView;

/// The arguments in messages about a task whose arguments are unknown.
pub const EXAMPLE: &str = r#"{"order": 17}"#;

/// A call. Missing options have the values of the task.
#[derive(Debug, Default)]
pub struct NamedCall {
    pub task: String,
    pub payload: String,
    pub queue: Option<String>,
    pub priority: Option<u8>,
    pub max_attempts: Option<u32>,
    pub ttl: Option<Duration>,
    pub delay: Delay,
    pub metadata: Metadata,
}

/// What a program knows about a task name.
pub enum Definition {
    /// The program has the task function, or its declaration.
    Own(Box<Signature>),
    /// A worker has stored the definition.
    Stored(Box<DefinitionView>),
    /// The task gets default options.
    Unknown,
}

impl DefinitionView {
    fn policy(&self) -> Policy {
        Policy {
            max_attempts: self.max_attempts.unwrap_or(u32::MAX),
            timeout: self.timeout_ms.map(Duration::from_millis),
            retention: Duration::from_millis(self.retention_ms),
            dead_letter: self.dead_letter,
            ttl: self.ttl_ms.map(Duration::from_millis),
            _non_exhaustive: NonExhaustive,
        }
    }
}

/// A key of a call cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// A key contains the `Display` text of arguments, which their JSON does not determine.
    #[error(
        "only a program with the task function can build {option} = {template:?}: enqueue the task through that program, or \
         set the option in the call"
    )]
    NeedsFunction { option: &'static str, template: String },
    #[error("a scheduled task cannot have the `{0}` option: schedule another task that enqueues this one")]
    InSchedule(&'static str),
    #[error(transparent)]
    Payload(PayloadError),
}

impl Definition {
    /// Finds a task in the program, or else in the store.
    pub async fn find(client: &Client, own: Option<&Registry>, task: &str) -> Result<Self, StoreError> {
        if let Some(task) = Signature::find(own, task) {
            return Ok(Self::Own(Box::new(task)));
        }
        Ok(stored_definition(client, task).await?.map_or(Self::Unknown, |stored| Self::Stored(Box::new(stored))))
    }

    /// Checks the arguments: their names if the task is known, and their types if the program has it.
    pub fn check_payload(&self, payload: &[u8]) -> Result<(), PayloadError> {
        match self {
            Self::Own(task) => payload_check::check_names(payload, task.def.arguments, task.def.argument_aliases),
            Self::Stored(stored) => {
                payload_check::check_names(payload, &as_strs(&stored.arguments), &as_strs(&stored.argument_aliases))
            }
            Self::Unknown => payload_check::object(payload, EXAMPLE).map(drop),
        }?;
        // This precedes the check of the types, which would decode a stored secret.
        stored_secrets::reject(payload).map_err(PayloadError::Undecodable)?;
        if let Self::Own(task) = self { payload_check::check_types(task, payload) } else { Ok(()) }
    }

    /// Returns whether the task is a workflow, if that is known. A declaration does not say it.
    pub fn is_workflow(&self) -> Option<bool> {
        match self {
            Self::Own(task) => (!task.def.is_declaration).then_some(task.def.workflow),
            Self::Stored(stored) => Some(stored.workflow),
            Self::Unknown => None,
        }
    }

    /// Returns true if the task has ordered groups.
    pub(crate) fn is_ordered(&self) -> bool {
        match self {
            Self::Own(own) => own.def.ordered.is_some(),
            Self::Stored(stored) => stored.ordered.is_some(),
            Self::Unknown => false,
        }
    }

    /// Returns the queue of the task.
    pub(crate) fn queue(&self) -> &str {
        match self {
            Self::Own(own) => own.def.queue,
            Self::Stored(stored) => &stored.queue,
            Self::Unknown => QueueName::DEFAULT,
        }
    }

    /// Returns the task of a call, without keys.
    pub fn new_task(&self, client: &Client, call: NamedCall) -> Result<NewTask, EnqueueError> {
        let queue = self.queue();
        let (priority, policy) = match self {
            Self::Own(own) => (own.def.priority, own.def.policy()),
            Self::Stored(stored) => (stored.priority, stored.policy()),
            Self::Unknown => (Priority::default().level(), Policy::DEFAULT),
        };
        let is_workflow = self.is_workflow() == Some(true);
        let max_attempts =
            if is_workflow { u32::MAX } else { call.max_attempts.map_or(policy.max_attempts, finite_attempts) };
        let policy = Policy { max_attempts, ttl: call.ttl.or(policy.ttl), ..policy };
        let payload = self.protect_secrets(client, call.payload.into());
        let payload = payload.map_err(|detail| EnqueueError::Unencodable { task: call.task.clone(), detail })?;
        let task = new_task(
            &call.task,
            call.queue.as_deref().unwrap_or(queue),
            call.priority.unwrap_or(priority),
            policy,
            payload,
        )?;

        let (ordered, on_failure) = match self {
            Self::Own(own) => (own.def.ordered, own.def.failure_handler()),
            Self::Stored(stored) => (stored.ordered, stored.on_failure.clone().map(Arc::new)),
            Self::Unknown => (None, None),
        };
        let aliases = self.other_names(&call.task);
        let task = NewTask { delay: call.delay, aliases, ordered, on_failure, metadata: call.metadata, ..task };
        check_order_overrides(&task, queue, priority)?;
        Ok(task)
    }

    /// Returns arguments that were written as JSON in their stored form. Only their types show where the secrets are.
    fn protect_secrets(&self, client: &Client, payload: Bytes) -> Result<Bytes, String> {
        match self {
            Self::Own(task) => task.protect_secrets(client, payload),
            Self::Stored(stored) => stored.reject_plain_secrets(&payload).map(|()| payload),
            Self::Unknown => Ok(payload),
        }
    }

    /// Returns the name and the aliases of the task, except the one that a call uses.
    pub(crate) fn other_names(&self, used: &str) -> Vec<String> {
        let names = match self {
            Self::Own(own) => own.def.names().collect(),
            Self::Stored(stored) => [vec![stored.name.as_str()], as_strs(&stored.aliases)].concat(),
            Self::Unknown => Vec::new(),
        };
        names.into_iter().filter(|name| *name != used).map(str::to_owned).collect()
    }

    /// Returns the options that give a task its keys, each with its template, in the order of [`Keys`].
    pub(crate) fn templates(&self) -> [(&'static str, Option<&str>); 3] {
        let (idempotency, unique, group) = match self {
            Self::Own(own) => (own.def.idempotency_key, own.def.unique, own.def.group),
            Self::Stored(stored) => {
                (stored.idempotency_key.as_deref(), stored.unique.as_deref(), stored.group.as_deref())
            }
            Self::Unknown => (None, None, None),
        };
        [("idempotency_key", idempotency), ("unique", unique), ("group", group)]
    }

    /// Adds the group to the task of a schedule, which can have no other key.
    pub fn scheduled(&self, client: &Client, task: NewTask, group: Option<String>) -> Result<NewTask, KeyError> {
        match self.templates() {
            [(option, Some(_)), _, _] | [_, (option, Some(_)), _] => Err(KeyError::InSchedule(option)),
            _ => self.with_keys(client, task, (None, None, group)),
        }
    }

    /// Adds the keys to a task. Given keys replace those of the templates.
    pub fn with_keys(&self, client: &Client, task: NewTask, given: Keys) -> Result<NewTask, KeyError> {
        let built = match self {
            Self::Own(own) => client
                .with_secrets(|| (own.keys)(&task.payload))
                .map_err(PayloadError::Undecodable)
                .map_err(KeyError::Payload)?,
            _ => Keys::default(),
        };
        let idempotency = given.0.or(built.0);
        let unique = given.1.or(built.1);
        let group = given.2.or(built.2);
        let missing = [idempotency.is_none(), unique.is_none(), group.is_none()];
        for ((option, template), is_missing) in self.templates().into_iter().zip(missing) {
            if let Some(template) = template.filter(|_| is_missing) {
                return Err(KeyError::NeedsFunction { option, template: template.to_owned() });
            }
        }
        Ok(idempotency.into_iter().fold(NewTask { unique, group, ..task }, NewTask::idempotent))
    }
}

/// Returns the definition that a worker has stored for a task name.
pub(super) async fn stored_definition(client: &Client, task: &str) -> Result<Option<DefinitionView>, StoreError> {
    let Some(text) = client.store().definitions(Some(task)).await?.remove(task) else { return Ok(None) };
    serde_json::from_str(&text).map(Some).map_err(|error| StoreError::Corrupt {
        operation: "definitions",
        store: client.store().address().to_owned(),
        detail: format!("the definition of {task:?}: {error}"),
    })
}

/// Returns the definitions that workers have stored, by name. Those of this program replace them.
pub async fn all_definitions(client: &Client, own: Option<&Registry>) -> Result<Vec<DefinitionView>, StoreError> {
    let mut stored = client.store().definitions(None).await?;
    stored.extend(own.into_iter().flat_map(Registry::definitions));
    // A definition is also stored under each of its aliases.
    let without_aliases = |(name, json): (String, String)| {
        serde_json::from_str(&json).ok().filter(|definition: &DefinitionView| definition.name == name)
    };
    Ok(stored.into_iter().filter_map(without_aliases).collect())
}

/// Returns a sentence about a task name that is not among the names of the live workers, if there are any.
pub fn unknown_task_hint(workers: &[dtq_core::types::WorkerInfo], task: &str) -> Option<String> {
    let mut known: Vec<_> = workers.iter().flat_map(|worker| as_strs(&worker.tasks)).collect();
    known.sort_unstable();
    known.dedup();
    if known.is_empty() || known.contains(&task) {
        return None;
    }
    let suggestion = dtq_core::internal::suggest::nearest(task, &known)
        .map(|name| format!(" Did you mean {name:?}?"))
        .unwrap_or_default();
    Some(format!(" No live worker has a task with this name.{suggestion}"))
}

fn as_strs(all: &[String]) -> Vec<&str> {
    all.iter().map(String::as_str).collect()
}
