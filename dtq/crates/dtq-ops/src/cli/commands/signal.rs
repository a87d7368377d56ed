//! The `signal` command: sends a signal to a workflow.

use clap::Args;
use dtq_core::types::{Status, TaskId};
use dtq_runtime::workflow::SignalError;
use serde_json::value::RawValue;

use crate::cli::error::{CliError, CliResult};
use crate::cli::output::note;
use crate::cli::session::Session;
use crate::common::signals::{self, SendError};

/// The signal to send.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Signal {
    /// The id of the workflow
    #[arg(value_name = "ID")]
    id: TaskId,

    /// The name of the signal
    name: String,

    /// The signal's value as JSON, such as '{"by":"ann"}'
    #[arg(value_name = "JSON", default_value = "null", value_parser = signals::parse_value)]
    value: Box<RawValue>,
}

impl Signal {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let id = &self.id;
        let Some(task) = session.client.get(id).await? else {
            return Err(CliError::failure(format!("{id} not found, so the signal was not sent; check the id")));
        };
        let sent =
            signals::send(&session.client, session.registry.as_ref(), &task, &self.name, Some(&self.value)).await;
        sent.map_err(|error| match error {
            SendError::NotAWorkflow(_) => CliError::failure(format!("{id}: {error}")),
            SendError::NotSent(SignalError::Invalid { .. }) => CliError::usage(error),
            SendError::NotSent(_) => CliError::failure(error),
        })?;

        session.out.line(&format!(
            "{id}: sent the signal {:?}; the workflow checks its type, and `{} get {id}` shows the outcome",
            self.name, session.program
        ))?;
        if task.status == Status::DeadLettered {
            note(&format!(
                "{id} is a dead letter: it will receive the signal after you run `{} requeue {id}`",
                session.program
            ));
        } else if let Some(awaited) = task.waits_for.filter(|awaited| is_for_other_signals(awaited, &self.name)) {
            note(&format!(
                "{id} is waiting for {awaited}; the signal {:?} stays unread until the workflow waits for it",
                self.name
            ));
        }
        Ok(())
    }
}

/// Returns true if the text of what a workflow waits for has signals, but not this one. Its name may be mistyped.
fn is_for_other_signals(waits_for: &str, name: &str) -> bool {
    waits_for.contains("signal ") && !waits_for.split(", ").any(|awaited| awaited.strip_prefix("signal ") == Some(name))
}
