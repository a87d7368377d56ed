//! A history that is taken out of the store, so that another version of the program can be tested against it.

use std::sync::Arc;

use bytes::Bytes;
use dtq_core::store::{History, HistoryCursor, HistoryEntry, StoreError};
use dtq_core::types::{Metadata, Record, TaskId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::errors::{ReplayError, Stop};
use super::execution::Execution;
use super::function::{self, EntryPoint, Program};
use super::journal::{Journal, Requeue};
use super::requeue;
use super::runtime::Runtime;
use crate::client::Client;
use crate::secret;

/// The arguments and the complete history of a workflow, in the form that the `get ID --history` command prints as
/// JSON.
///
/// It contains the metadata, the results of all steps and the values of all signals. The format of the entries is not
/// stable.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HistoryExport {
    id: TaskId,
    task: String,
    arguments: Box<RawValue>,
    #[serde(default, skip_serializing_if = "Metadata::is_empty")]
    metadata: Metadata,
    /// The entries, each with its time in milliseconds.
    entries: Vec<(i64, HistoryEntry)>,
}

impl HistoryExport {
    fn new(task: &Record, entries: Vec<(Timestamp, HistoryEntry)>) -> serde_json::Result<Self> {
        let entries = entries.into_iter().map(|(at, entry)| (at.as_millis(), entry)).collect();
        Ok(Self {
            id: task.id.clone(),
            task: task.task.clone(),
            arguments: serde_json::from_slice(&task.payload)?,
            metadata: task.metadata.clone(),
            entries,
        })
    }

    /// Returns the id of the workflow.
    pub fn id(&self) -> &TaskId {
        &self.id
    }

    /// Returns the name of the workflow's task.
    pub fn task(&self) -> &str {
        &self.task
    }

    /// Appends a signal that has not been sent, so that a replay shows whether the workflow could read it.
    #[doc(hidden)]
    pub fn add_signal(&mut self, name: String, value: Box<RawValue>) {
        let at = self.entries.last().map_or(0, |&(at, _)| at);
        self.entries.push((at, HistoryEntry::Signal { name, value }));
    }

    /// Does what the next attempt would do at the time of the last entry, but writes nothing.
    pub(crate) async fn replay(
        self,
        task: &'static str,
        entry_point: EntryPoint,
        runtime: &Runtime,
    ) -> Result<Forecast, ReplayError> {
        let now = Timestamp::from_millis(self.entries.last().map_or(0, |&(at, _)| at));
        let payload = Bytes::copy_from_slice(self.arguments.get().as_bytes());
        let program = Program {
            id: self.id,
            task,
            entry_point,
            payload,
            metadata: self.metadata,
            activation_count: Arc::default(),
        };
        let end = HistoryCursor { position: self.entries.len(), ..HistoryCursor::default() };
        let entries = self.entries.into_iter().map(|(at, entry)| (Timestamp::from_millis(at), entry)).collect();

        let replayed = program.clone();
        let replay = move || forecast(&replayed, Journal::new(History { entries, end, now, ..History::default() })?);
        runtime.run(&program, replay).await.map_err(Stop::into_message).map_err(|message| ReplayError { message })
    }
}

/// What the next attempt of a workflow would find, if it is not blocked.
#[derive(Default)]
pub struct Forecast {
    /// Why it could not read a step result or a signal that it has yet to receive.
    pub unreadable: Option<String>,
    /// True if it cannot decode the latest signal, although it waits for one with that name.
    pub skips_latest_signal: bool,
    /// A deprecated patch whose old branch it may still need.
    pub early_deprecation: Option<String>,
}

fn forecast(program: &Program, mut journal: Journal) -> Result<Forecast, Stop> {
    let _muted = function::mute();
    let unreadable_secret = first_unreadable_secret(&journal);
    match journal.requeue {
        Some(Requeue::Restart) => return Ok(Forecast { unreadable: unreadable_secret, ..Forecast::default() }),
        Some(Requeue::Reopen | Requeue::SkipFailed) => match requeue::plan(program, journal.clone()) {
            Ok(entry) => journal.apply(journal.now, entry),
            Err(Stop::Failed(_)) => return Ok(Forecast { unreadable: unreadable_secret, ..Forecast::default() }),
            Err(stop) => return Err(stop),
        },
        None => {}
    }

    let mut execution = Execution::new(program.clone(), journal.clone());
    match execution.run() {
        // A workflow that fails is not blocked.
        Ok(_) | Err(Stop::Failed(_)) => {}
        Err(blocked) => return Err(blocked),
    }
    let is_check = true;
    if execution.needs_verification(is_check) {
        Execution::verify(program, &journal, Execution::run)?;
    }
    let skipped = execution.mailbox.skipped.iter().find_map(|position| execution.journal.signals.get(position));
    let skipped = skipped.map(|signal| {
        format!(
            "the signal {:?} cannot be decoded; give it a type that can, or drop it with `signal drop`",
            signal.name
        )
    });
    Ok(Forecast {
        unreadable: unreadable_secret.or(skipped),
        skips_latest_signal: journal.signals.keys().max().is_some_and(|last| execution.mailbox.skipped.contains(last)),
        early_deprecation: execution.early_deprecation(),
    })
}

/// Returns the error for the first secret that this program cannot decrypt, among the unread signals and the results of
/// steps.
fn first_unreadable_secret(journal: &Journal) -> Option<String> {
    let signals = journal.unread_signals().map(|(_, signal)| &signal.value);
    let steps = journal.commands().filter_map(|step| journal.tasks.get(&step.number));
    let results = steps.flat_map(|tasks| tasks.ends.values()).map(|end| &end.value);
    for value in signals.chain(results) {
        if let Err(error) = secret::reveal(value.get().as_bytes()) {
            return Some(error.to_string());
        }
    }
    None
}

impl Client {
    /// Exports the arguments and the complete history of a workflow, so that a test can replay it.
    ///
    /// Returns `None` if the task is unknown. A task that is not a workflow has an empty history.
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the store fails.
    pub async fn export_history(&self, workflow: &TaskId) -> Result<Option<HistoryExport>, StoreError> {
        let Some(mut record) = self.get(workflow).await? else { return Ok(None) };
        loop {
            let history = self.store().history(workflow, &HistoryCursor::default()).await?;
            let Some(later) = self.get(workflow).await? else { return Ok(None) };
            // If the arguments have changed between the two reads, the workflow has continued as new. The history may
            // then belong to either round, so it is read again.
            if later.payload == record.payload {
                let export = HistoryExport::new(&record, history.entries);
                return export.map(Some).map_err(|error| self.unreadable_history(&error));
            }
            record = later;
        }
    }

    /// Returns the history of a finished task as it would be after a requeue, or `None` if the task has not started as
    /// a workflow.
    #[doc(hidden)]
    pub async fn requeued_history(&self, task: &Record) -> Result<Option<HistoryExport>, StoreError> {
        let History { mut entries, now, writes, .. } =
            self.store().history(&task.id, &HistoryCursor::default()).await?;
        if writes == 0 {
            return Ok(None);
        }
        entries.push((now, HistoryEntry::Requeue { restart: false, skip_failed: false }));
        Ok(HistoryExport::new(task, entries).ok())
    }
}
