//! Encodes calls for an outbox, and refuses those that it cannot carry.
//!
//! A row can reach the store long after its insert, and after later calls. The store treats it as a new call, so an
//! outbox refuses the options for which that would do harm.

use std::sync::atomic::Ordering;

use dtq_core::types::{NewTask, UniqueMode};

use super::call::{OneOrMany, Options};
use super::{Call, CallMany, Encoder, EnqueueError};
use crate::task::definition::Task;
use crate::task::keys::{ALL_ARGUMENTS, names_in};

/// Returns an error if a task must not go through an outbox. `template` is the one from which its unique key was
/// built, and `arguments` are the names of its function's arguments.
pub(crate) fn check(task: &NewTask, template: Option<&str>, arguments: &[impl AsRef<str>]) -> Result<(), EnqueueError> {
    let refuse = |option, rule| Err(EnqueueError::Invalid { task: task.task.clone(), option, rule });
    if task.ordered.is_some() {
        return refuse(
            "ordered",
            "an outbox does not guarantee the order of its rows: write the changes to a table of your own, and enqueue \
             a `unique` task that applies them in order",
        );
    }
    if task.merge_key().is_some() && !names_all(template.unwrap_or_default(), arguments) {
        let debounces = task.unique.as_ref().is_some_and(|unique| matches!(unique.mode, UniqueMode::Debounce { .. }));
        return refuse(
            if debounces { "debounce" } else { "unique" },
            "a late outbox row would replace the arguments of a newer call: give the task only the arguments that the key \
             in its attribute names, and let it read the data that changes from your database",
        );
    }
    if task.unique.is_some() && task.policy.ttl.is_some() {
        return refuse(
            "ttl",
            "a row that has expired in the outbox would take the place of newer calls with its unique key: leave out \
             this option",
        );
    }
    Ok(())
}

fn names_all(template: &str, arguments: &[impl AsRef<str>]) -> bool {
    template == ALL_ARGUMENTS
        || arguments.iter().all(|argument| names_in(template).any(|name| name == argument.as_ref()))
}

impl Options {
    fn for_outbox(&self, calls: OneOrMany<'_>) -> Result<Vec<NewTask>, EnqueueError> {
        let encoder = Encoder::of(self.client.as_ref());
        let encoder = encoder.map_err(|detail| EnqueueError::Unencodable { task: self.def.name.to_owned(), detail })?;
        let tasks = self.encode(&encoder, calls)?;
        let template = if self.overrides.keys.unique.is_some() { None } else { self.def.unique };
        for task in &tasks {
            check(task, template, self.def.arguments)?;
        }
        if let Some(flag) = &encoder.needs_relay {
            flag.store(true, Ordering::Relaxed);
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
