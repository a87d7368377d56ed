//! Encodes calls for an outbox, and refuses those that it cannot carry.
//!
//! A row can reach the store long after its insert, and after later calls. The store treats it as a new call, so an
//! outbox refuses the options for which that would do harm.

use std::sync::atomic::Ordering;

use dtq_core::internal::clock::Clock;
use dtq_core::types::{NewTask, UniqueMode};
use serde_json::{Map, Value};

use super::call::{OneOrMany, Options};
use super::validation::{conflict_with_ttl, expires_first};
use super::{Call, CallMany, Encoder, EnqueueError};
use crate::task::definition::Task;
use crate::task::keys::{ALL_ARGUMENTS, Keys, names_in};

/// Returns an error if a task must not go through an outbox. `own` are the keys that its call has set, `template` is
/// the unique key in its attribute, and `arguments` are the names of its function's arguments.
pub(crate) fn check(
    task: &NewTask,
    own: &Keys,
    template: Option<&str>,
    arguments: &[impl AsRef<str>],
) -> Result<(), EnqueueError> {
    let refuse = |option, rule| Err(EnqueueError::Invalid { task: task.task.clone(), option, rule });
    if task.ordered.is_some() {
        return refuse(
            "ordered",
            "an outbox does not guarantee the order of its rows: write the changes to a table of your own, and enqueue \
             a `unique` task that applies them in order",
        );
    }
    let merges = task.merge_key().is_some();
    if merges && (own.unique.is_some() || own.group.is_some()) {
        return refuse(
            if own.unique.is_some() { "unique" } else { "group" },
            "a late outbox row would replace a newer call: remove this option from the call, and set it in the task's \
             attribute",
        );
    }
    if merges && task.delay.instant().is_some() {
        return refuse(
            "at",
            "a late outbox row would move the task back to an older time: enqueue a `unique` task that reads the time \
             from your database, and let that enqueue this one",
        );
    }
    if merges && !covers_all(template.unwrap_or_default(), arguments, &task.payload) {
        let debounces = task.unique.as_ref().is_some_and(|unique| matches!(unique.mode, UniqueMode::Debounce { .. }));
        return refuse(
            if debounces { "debounce" } else { "unique" },
            "a late outbox row would replace the arguments of a newer call: give the task only the arguments that the \
             key in its attribute names, as numbers or strings, and let it read the data that changes from your \
             database",
        );
    }
    if task.unique.is_some() && task.policy.ttl.is_some() {
        return Err(conflict_with_ttl(
            task,
            "ttl",
            "a row that has expired in the outbox would take the place of newer calls with its unique key: leave out \
             this option",
        ));
    }
    Ok(())
}

/// Returns true if calls with the same key have the same arguments. A struct's `Display` may leave out some of its
/// fields.
fn covers_all(template: &str, arguments: &[impl AsRef<str>], payload: &[u8]) -> bool {
    if template == ALL_ARGUMENTS {
        return true;
    }
    let values: Map<String, Value> = serde_json::from_slice(payload).unwrap_or_default();
    let are_scalars = values.values().all(|value| !value.is_object() && !value.is_array());
    are_scalars && arguments.iter().all(|argument| names_in(template).any(|name| name == argument.as_ref()))
}

impl Options {
    fn for_outbox(&self, calls: OneOrMany<'_>) -> Result<Vec<NewTask>, EnqueueError> {
        let encoder = Encoder::of(self.client.as_ref());
        let encoder = encoder.map_err(|detail| EnqueueError::Unencodable { task: self.def.name.to_owned(), detail })?;
        let tasks = self.encode(&encoder, calls)?;
        for task in &tasks {
            check(task, &self.overrides.keys, self.def.unique, self.def.arguments)?;
        }
        if let Some(flag) = &encoder.needs_relay {
            flag.store(true, Ordering::Relaxed);
        } else if let Some(late) = tasks.iter().find(|task| task.expires_before_start(Clock::System.now())) {
            // An outbox cannot read the store's clock. A test has another time, so there only the relay checks this.
            return Err(expires_first(late, "at"));
        }
        Ok(tasks)
    }
}

impl<T: Task> Call<T> {
    /// Returns the complete and checked task, as a list of one. Opens no store.
    pub(crate) fn for_outbox(&self) -> Result<Vec<NewTask>, EnqueueError> {
        self.options.for_outbox(OneOrMany::One(&self.args))
    }
}

impl<T: Task> CallMany<T> {
    /// Returns the complete and checked tasks. Opens no store.
    pub(crate) fn for_outbox(&self) -> Result<Vec<NewTask>, EnqueueError> {
        self.options.for_outbox(OneOrMany::Many(&self.calls))
    }
}
