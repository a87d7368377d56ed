//! Checks the content of a row, and turns it into a task or a signal.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use dtq_core::internal::decode_errors::without_values;
use dtq_core::internal::suggest;
use dtq_core::store::{RowAction, StoreError, WorkflowRef};
use dtq_core::types::{Delay, NewTask, QueueName, TaskId, stored_secrets};
use serde_json::value::RawValue;

use super::expiry::{self, SIGNAL_TTL};
use super::row_format::{Options, Resolved, SignalOptions, field_names};
use super::table::Content;
use crate::admin::enqueue_by_name::{CallError, NamedCall};
use crate::client::{Client, EnqueueError};
use crate::registry::definition::Definition;
use crate::registry::{PayloadError, Registry};
use crate::workflow::signals;

/// Why a row was not resolved.
#[derive(Debug)]
pub(super) enum ResolveError {
    /// The row cannot be applied, for this reason.
    Invalid(String),
    /// The store is unavailable. Later rows of the queue must wait, too.
    Store(StoreError),
}

impl From<StoreError> for ResolveError {
    fn from(error: StoreError) -> Self {
        if error.is_call_specific() { invalid(error) } else { Self::Store(error) }
    }
}

impl From<EnqueueError> for ResolveError {
    fn from(error: EnqueueError) -> Self {
        invalid(error)
    }
}

fn invalid(reason: impl ToString) -> ResolveError {
    ResolveError::Invalid(reason.to_string())
}

/// The name and the idempotency key of a task.
type Recipient = (String, Option<String>);

/// Resolves the rows of one batch. It looks up each definition and each recipient only once.
pub(super) struct Resolver<'a> {
    client: &'a Client,
    pub(super) registry: &'a Registry,
    definitions: HashMap<String, Definition>,
    recipients: HashMap<TaskId, Option<Recipient>>,
    /// By the names and the idempotency key of the workflow.
    workflow_ages: HashMap<(Vec<String>, String), Option<Duration>>,
}

impl<'a> Resolver<'a> {
    pub(super) fn new(client: &'a Client, registry: &'a Registry) -> Self {
        Self {
            client,
            registry,
            definitions: HashMap::new(),
            recipients: HashMap::new(),
            workflow_ages: HashMap::new(),
        }
    }

    /// Returns what a row of this age does.
    pub(super) async fn resolve(
        &mut self,
        queue: &QueueName,
        content: &Result<Content, String>,
        age: Duration,
    ) -> Result<RowAction, ResolveError> {
        let Content { name, payload, options } = content.clone().map_err(invalid)?;
        match Options::read(&options).map_err(invalid)? {
            Options::Resolved(Resolved::Task(stored)) => {
                field_names("payload", &payload).map_err(invalid)?;
                let task = stored.into_task(queue, &name, payload);
                // The producer has applied its own `max_delay`.
                self.client.limits().clone().max_delay(Duration::MAX).check(&task)?;
                Ok(self.enqueue(task, age))
            }
            Options::Resolved(Resolved::SignalById(id)) => signal(queue, WorkflowRef::Id(id), name, &payload, age),
            Options::Resolved(Resolved::SignalByKey { names, key }) => {
                signal(queue, WorkflowRef::Key { names, key }, name, &payload, age)
            }
            Options::Call(overrides) => {
                let task = self.complete_call(queue, NamedCall { task: name, payload, overrides: *overrides }).await?;
                self.client.limits().check(&task)?;
                Ok(self.enqueue(task, age))
            }
            Options::Signal(options) => {
                let action = signal(queue, self.workflow(options).await?, name, &payload, age)?;
                // This row was written in SQL. A secret in its stored form could name any key, or skip the encryption.
                stored_secrets::reject(payload.as_bytes()).map_err(invalid)?;
                Ok(action)
            }
        }
    }

    /// Lets the delay and the time to live of a task count from the insert.
    fn enqueue(&self, mut task: NewTask, age: Duration) -> RowAction {
        if let Delay::After(delay) = &mut task.delay {
            *delay = delay.saturating_sub(age);
        }
        task.set_age(age);
        // A task whose function is not in this program may be a workflow, too.
        if self.registry.get(&task.task).is_none_or(|function| function.def.workflow) {
            expiry::record_delay(&mut task);
        }
        RowAction::Enqueue(Box::new(task))
    }

    /// Gives a call the options and the keys of its task.
    async fn complete_call(&mut self, queue: &QueueName, call: NamedCall) -> Result<NewTask, ResolveError> {
        let client = self.client;
        let definition = self.definition(&call.task).await?;
        check_queue(queue.as_str(), &call, definition)?;
        let complete = || {
            let name = call.task.clone();
            let mut task =
                definition.resolve(client, call).map_err(|error| invalid(without_value(error).describe(&name)))?;
            client.complete_metadata(std::slice::from_mut(&mut task));
            Ok(task)
        };
        // This runs code of the application, and its panic must not stop other rows.
        catch_unwind(AssertUnwindSafe(complete))
            .unwrap_or_else(|_| Err(invalid("the program panicked while it decoded the arguments or built the keys")))
    }

    async fn workflow(&mut self, options: SignalOptions) -> Result<WorkflowRef, ResolveError> {
        match options {
            SignalOptions { workflow: Some(name), workflow_key: Some(key), workflow_id: None } => {
                let aliases = self.workflow_definition(&name).await?.other_names(&name);
                Ok(WorkflowRef::Key { names: [vec![name], aliases].concat(), key })
            }
            SignalOptions { workflow: None, workflow_key: None, workflow_id: Some(id) } => {
                // An unknown id is no error here: the signal may have been applied before the workflow was deleted. The
                // store then answers with its receipt.
                if let Some((name, _)) = self.recipient(&id).await? {
                    self.workflow_definition(&name).await?;
                }
                Ok(WorkflowRef::Id(id))
            }
            _ => Err(invalid(
                "the `options` of a signal must have either `workflow` and `workflow_key`, or only `workflow_id`",
            )),
        }
    }

    async fn workflow_definition(&mut self, name: &str) -> Result<&Definition, ResolveError> {
        let definition = self.definition(name).await?;
        if definition.is_workflow() == Some(false) {
            return Err(invalid(format!("{name} is not a workflow, so it cannot receive signals")));
        }
        Ok(definition)
    }

    /// Returns true for a signal whose workflow has started more than [`SIGNAL_TTL`] after it.
    pub(super) async fn precedes_workflow(
        &mut self,
        queue: &QueueName,
        action: &RowAction,
    ) -> Result<bool, ResolveError> {
        let RowAction::Signal { workflow: WorkflowRef::Key { names, key }, age, .. } = action else { return Ok(false) };
        let Some(min_age) = age.checked_sub(SIGNAL_TTL) else { return Ok(false) };
        let workflow_age = match self.workflow_ages.entry((names.clone(), key.clone())) {
            Entry::Occupied(entry) => *entry.get(),
            Entry::Vacant(entry) => {
                *entry.insert(expiry::workflow_age(&**self.client.store(), queue, names, key).await?)
            }
        };
        Ok(workflow_age.is_some_and(|age| age < min_age))
    }

    pub(super) async fn recipient(&mut self, id: &TaskId) -> Result<Option<Recipient>, ResolveError> {
        if !self.recipients.contains_key(id) {
            let recipient = self.client.get(id).await?.map(|record| (record.task, record.idempotency_key));
            self.recipients.insert(id.clone(), recipient);
        }
        Ok(self.recipients.get(id).cloned().flatten())
    }

    pub(super) async fn definition(&mut self, name: &str) -> Result<&Definition, ResolveError> {
        if !self.definitions.contains_key(name) {
            let definition = Definition::find(self.client, Some(self.registry), name).await?;
            self.definitions.insert(name.to_owned(), definition);
        }
        if let Some(definition) = self.definitions.get(name)
            && !definition.is_unknown
        {
            return Ok(definition);
        }

        let names: Vec<_> = self.registry.all_names().collect();
        let remedy = match suggest::nearest(name, &names) {
            Some(nearest) => format!("did you mean {nearest:?}?"),
            None => "correct the name, or deploy a worker that has the task".to_owned(),
        };
        Err(invalid(format!("no worker has a task named {name:?}: {remedy}")))
    }
}

/// Rejects a row in another queue than that of its task, unless its options confirm that. A misspelled queue has no worker, and keys
/// apply only within a queue.
fn check_queue(queue: &str, call: &NamedCall, definition: &Definition) -> Result<(), ResolveError> {
    let expected = call.overrides.queue.as_ref().unwrap_or(&definition.queue);
    if queue == expected {
        return Ok(());
    }
    Err(invalid(format!(
        "task {:?}: set `queue` to {expected:?}; to use {queue:?} on purpose, also put {{\"queue\": {queue:?}}} in `options`",
        call.task
    )))
}

/// Removes the value that a decoder has quoted. It may contain a secret, and the error is logged and reported to the store.
fn without_value(error: CallError) -> CallError {
    match error {
        CallError::Payload(PayloadError::Type { name, detail }) => {
            PayloadError::Type { name, detail: without_values(&detail) }.into()
        }
        other => other,
    }
}

fn signal(
    queue: &QueueName,
    workflow: WorkflowRef,
    name: String,
    value: &str,
    age: Duration,
) -> Result<RowAction, ResolveError> {
    if let WorkflowRef::Id(id) = &workflow
        && id.queue() != queue
    {
        return Err(invalid(format!("workflow {id} is not in the row's queue: set `queue` to {}", id.queue())));
    }
    let value = serde_json::from_str::<&RawValue>(value)
        .map_err(|error| format!("its value is not JSON ({error}); put text in double quotes, as in \"yes\""))
        .and_then(|value| signals::encode(&name, &value))
        .map_err(|detail| invalid(format!("signal {name:?}: {detail}")))?;
    Ok(RowAction::Signal { workflow, name, value, age })
}
