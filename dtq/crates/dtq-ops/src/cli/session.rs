//! The session that every command works with.

use dtq_core::internal::suggest;
use dtq_core::store::StoreError;
use dtq_core::types::{QueueName, TaskId, Timestamp};
use dtq_runtime::admin::unavailable::{FLEET, Unavailable};
use dtq_runtime::client::Client;
use dtq_runtime::registry::Registry;

use super::error::{CliError, CliResult};
use super::output::{Output, note};
use crate::common::queues::find_by_key;

/// A client of the store, the program's tasks if it has any, and the output.
pub(super) struct Session {
    pub(super) program: &'static str,
    pub(super) client: Client,
    pub(super) registry: Option<Registry>,
    pub(super) out: Output,
    /// The queues that a listing could not read. [`Self::check_complete`] reports them after the output.
    pub(super) unavailable: Unavailable,
}

impl Session {
    /// Returns the time of the store's clock, to which relative times such as `3m ago` refer.
    pub(super) async fn now(&self) -> CliResult<Timestamp> {
        Ok(self.client.store().now().await?)
    }

    /// Returns an error if one of these queues has never had a task.
    pub(super) async fn check_queues_exist(&self, queues: &[QueueName]) -> CliResult {
        if queues.is_empty() {
            return Ok(());
        }
        let Some(all) = self.client.queues_if_available().await? else { return Ok(()) };
        let Some(name) = queues.iter().find(|name| !all.contains(name)) else { return Ok(()) };
        let known: Vec<_> = all.iter().map(QueueName::as_str).collect();
        Err(unknown("queue", name.as_str(), &known, &format!("Run `{} queue list` to list them", self.program)))
    }

    /// Returns an error that names the queues which a listing has left out, if there are any.
    pub(super) fn check_complete(&self) -> CliResult {
        let line = |(name, error): &(String, StoreError)| match name.as_str() {
            FLEET => format!("the list of queues is unavailable, so queues may be missing from the output: {error}"),
            _ => format!("queue {name} is missing from the output: {error}"),
        };
        let lines: Vec<_> = self.unavailable.0.iter().map(line).collect();
        if lines.is_empty() { Ok(()) } else { Err(CliError::failure(lines.join("\n"))) }
    }

    /// Prints a warning when a queue has never had a task. The command continues, but the name may be misspelled.
    pub(super) async fn warn_about_queues(&self, named: &[QueueName]) -> CliResult {
        let Some(all) = self.client.queues_if_available().await? else { return Ok(()) };
        let known: Vec<_> = all.iter().map(QueueName::as_str).collect();
        for name in named.iter().filter(|name| !all.contains(name)) {
            note(&format!("no task has ever been enqueued in queue {name:?}{}", did_you_mean(name.as_str(), &known)));
        }
        Ok(())
    }

    /// Prints a warning when neither this program nor a live worker has a task with this name.
    pub(super) async fn warn_about_task(&self, name: &str) -> CliResult {
        let workers = self.client.workers_if_available().await?;
        let own = self.registry.iter().flat_map(Registry::iter).map(|task| task.def.name);
        let known: Vec<_> = workers.iter().flat_map(|worker| &worker.tasks).map(String::as_str).chain(own).collect();
        if !known.is_empty() && !known.contains(&name) {
            note(&format!("no live worker has a task named {name:?}{}", did_you_mean(name, &known)));
        }
        Ok(())
    }

    /// Returns the tasks with a key, newest first, among the tasks of these queues and with this name. Without queues,
    /// it searches all of them. A key that does not select exactly one task name and queue is an error.
    pub(super) async fn ids_by_key(
        &self,
        key: &str,
        queues: &[QueueName],
        task: Option<&str>,
    ) -> CliResult<Vec<TaskId>> {
        self.check_queues_exist(queues).await?;
        let names_by_id = find_by_key(&self.client, queues, key, task).await?;

        if names_by_id.len() > 1 {
            let tasks: Vec<_> =
                names_by_id.iter().flat_map(|(ids, name)| ids.iter().map(move |id| format!("{id} ({name})"))).collect();
            let tasks = tasks.join(", ");
            return Err(CliError::usage(format!("several tasks have the key {key:?}: {tasks}; add --task or --queue")));
        }
        names_by_id.into_keys().next().ok_or_else(|| {
            CliError::failure(format!(
                "no matching task has the key {key:?}: it was never used, has expired, or is the unique key of a \
                 finished task"
            ))
        })
    }

    /// Returns a client whose name in the audit log is `DTQ_ACTOR` or the user who is logged in.
    pub(super) fn client_with_actor(&self) -> Client {
        for variable in ["DTQ_ACTOR", "USER", "LOGNAME", "USERNAME"] {
            if let Ok(actor) = std::env::var(variable)
                && !actor.trim().is_empty()
            {
                return self.client.acting_as(actor.trim());
            }
        }
        self.client.clone()
    }
}

/// Returns the end of a warning, such as `; did you mean "mail"?`. It is empty if no known name is similar.
pub(super) fn did_you_mean(name: &str, known: &[&str]) -> String {
    match suggest::nearest(name, known) {
        Some(nearest) => format!("; did you mean {nearest:?}?"),
        None => String::new(),
    }
}

/// Returns the error for an unknown name, with a suggestion.
pub(super) fn unknown(what: &str, name: &str, known: &[&str], remedy: &str) -> CliError {
    let suggestion = suggest::nearest(name, known).map(|name| format!("did you mean {name:?}? ")).unwrap_or_default();
    CliError::usage(format!("no {what} is named {name:?}: {suggestion}{remedy}"))
}
