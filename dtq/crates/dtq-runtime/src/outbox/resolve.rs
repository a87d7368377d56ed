//! Checks the content of a row, and turns it into a task.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use dtq_core::internal::decode_errors::without_values;
use dtq_core::internal::suggest;
use dtq_core::store::StoreError;
use dtq_core::types::{Delay, NewTask, QueueName};

use super::row_format::{Options, field_names};
use super::table::Content;
use crate::admin::enqueue_by_name::{CallError, NamedCall};
use crate::client::validation::expires_first;
use crate::client::{Client, EnqueueError, outbox_calls};
use crate::registry::definition::Definition;
use crate::registry::{PayloadError, Registry};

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

/// Resolves the rows of one batch. It looks up each definition only once.
pub(super) struct Resolver<'a> {
    client: &'a Client,
    registry: &'a Registry,
    definitions: HashMap<String, Definition>,
}

impl<'a> Resolver<'a> {
    pub(super) fn new(client: &'a Client, registry: &'a Registry) -> Self {
        Self { client, registry, definitions: HashMap::new() }
    }

    /// Returns the task of a row of this age. Its delay and its time to live count from the insert.
    pub(super) async fn resolve(
        &mut self,
        queue: &QueueName,
        content: &Result<Content, String>,
        age: Duration,
    ) -> Result<NewTask, ResolveError> {
        let Content { name, payload, options } = content.clone().map_err(invalid)?;
        let mut task = match Options::read(&options).map_err(invalid)? {
            Options::Resolved(stored) => {
                field_names("payload", &payload).map_err(invalid)?;
                let task = stored.into_task(queue, &name, payload);
                // The producer has applied its own `max_delay`.
                self.client.limits().clone().max_delay(Duration::MAX).check(&task)?;
                task
            }
            Options::Call(overrides) => {
                self.complete_call(queue, NamedCall { task: name, payload, overrides: *overrides }).await?
            }
        };
        if task.delay.instant().is_some()
            && task.policy.ttl.is_some()
            && task.expires_before_start(self.client.store().now().await?.minus(age))
        {
            return Err(expires_first(&task, "at").into());
        }
        if let Delay::After(delay) = &mut task.delay {
            *delay = delay.saturating_sub(age);
        }
        task.set_age(age);
        Ok(task)
    }

    /// Gives a call the options and the keys of its task, and checks it.
    async fn complete_call(&mut self, queue: &QueueName, call: NamedCall) -> Result<NewTask, ResolveError> {
        let client = self.client;
        let definition = self.definition(&call.task).await?;
        check_queue(queue.as_str(), &call, definition)?;
        let complete = || {
            let name = call.task.clone();
            let own_keys = call.overrides.keys.clone();
            let mut task =
                definition.resolve(client, call).map_err(|error| invalid(without_value(error).describe(&name)))?;
            client.complete_metadata(std::slice::from_mut(&mut task));
            client.limits().check(&task)?;
            outbox_calls::check(&task, &own_keys, definition.unique.as_deref(), &definition.arguments)?;
            Ok(task)
        };
        // This runs code of the application, and its panic must not stop other rows.
        catch_unwind(AssertUnwindSafe(complete))
            .unwrap_or_else(|_| Err(invalid("the program panicked while it decoded the arguments or built the keys")))
    }

    async fn definition(&mut self, name: &str) -> Result<&Definition, ResolveError> {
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

/// Rejects a row in another queue than that of its task, unless its options confirm that. A misspelled queue has no
/// worker, and keys apply only within a queue.
fn check_queue(queue: &str, call: &NamedCall, definition: &Definition) -> Result<(), ResolveError> {
    let expected = call.overrides.queue.as_ref().unwrap_or(&definition.queue);
    if queue == expected {
        return Ok(());
    }
    Err(invalid(format!(
        "task {:?}: set `queue` to {expected:?}; to use {queue:?} on purpose, also put {{\"queue\": {queue:?}}} in \
         `options`",
        call.task
    )))
}

/// Removes the value that a decoder has quoted. It may contain a secret, and the error is logged and reported to the
/// store.
fn without_value(error: CallError) -> CallError {
    match error {
        CallError::Payload(PayloadError::Type { name, detail }) => {
            PayloadError::Type { name, detail: without_values(&detail) }.into()
        }
        other => other,
    }
}
