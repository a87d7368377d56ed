//! The `signal` command: sends signals to workflows, and drops unread ones.

use clap::{Args, Subcommand};
use dtq_core::store::TaskAction;
use dtq_core::types::{QueueName, Status, TaskId};
use dtq_runtime::admin::bulk::Action;
use dtq_runtime::workflow::SignalError;
use serde_json::value::RawValue;

use super::actions::Selection;
use crate::cli::error::{CliError, CliResult};
use crate::cli::output::note;
use crate::cli::session::Session;
use crate::common::signals;

/// Commands for signals.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has only one")]
pub(in crate::cli) enum SignalCommand {
    /// Send a signal to a workflow
    ///
    /// The workflow checks the type of the value when it reads the signal, and skips a signal of the wrong type. Run
    /// `get ID` to see whether the signal was received or skipped.
    Send(SendSignal),
    /// Drop the signals that workflows could not decode or decrypt, instead of keeping them for another version
    Drop(DropSignals),
}

/// The signals to drop.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct DropSignals {
    /// Drop the unread signals with this name instead, such as misspelled ones; requires ids or --key
    #[arg(long, value_name = "NAME")]
    name: Option<String>,

    #[command(flatten)]
    selection: Selection,
}

impl SignalCommand {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        match self {
            Self::Send(command) => command.run(session).await,
            Self::Drop(DropSignals { name: None, selection }) => selection.run(session, Action::DropSignals).await,
            Self::Drop(DropSignals { name, selection }) => {
                let request = TaskAction::DropSignals(name.clone());
                selection.run_on_ids(session, Action::DropSignals, &request, "--name").await
            }
        }
    }
}

/// The signal to send.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct SendSignal {
    // These are one argument, because `--key` shifts their positions.
    /// The workflow's id (unless you use --key), the signal's name, and its value, such as '{"by":"ann"}'; the default
    /// value is null
    #[arg(value_name = "ID NAME [JSON]", required = true)]
    signal_words: Vec<String>,

    /// Select the workflow by its idempotency key or unique key
    #[arg(long, value_name = "KEY")]
    key: Option<String>,

    /// Search for the key only in this queue; can be repeated
    #[arg(long, value_name = "QUEUE", requires = "key")]
    queue: Vec<QueueName>,

    /// Search for the key only among workflows with this name
    #[arg(long, value_name = "NAME", requires = "key")]
    task: Option<String>,

    /// Send the signal only if the workflow has accepted none with this name and key
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
}

impl SendSignal {
    async fn run(&self, session: &mut Session) -> CliResult {
        let usage = || CliError::usage("write `signal send ID NAME [JSON]` or `signal send --key KEY NAME [JSON]`");
        let mut words = self.signal_words.iter();
        let id = match &self.key {
            // If a unique workflow has a successor, the last id is that of the running workflow.
            Some(key) => session.ids_by_key(key, &self.queue, self.task.as_deref()).await?.pop().ok_or_else(usage)?,
            None => words.next().ok_or_else(usage)?.parse::<TaskId>().map_err(CliError::usage)?,
        };
        let (name, json) = match words.as_slice() {
            [name] => (name, "null"),
            [name, json] => (name, json.as_str()),
            _ => return Err(usage()),
        };
        let value = signals::parse_value(json, r#"'"yes"'"#)
            .map_err(|error| CliError::usage(format!("signal {name:?}: {error}")))?;
        send(session, &id, name, &value, self.idempotency_key.as_deref()).await
    }
}

async fn send(session: &mut Session, id: &TaskId, name: &str, value: &RawValue, key: Option<&str>) -> CliResult {
    let Some(task) = session.client.get(id).await? else {
        return Err(CliError::failure(format!("{id} not found, so the signal was not sent; check the id")));
    };
    let sent = signals::send(&session.client, session.registry.as_ref(), &task, name, Some(value), key).await;
    sent.map_err(|error| match error {
        SignalError::Invalid { .. } => CliError::usage(error),
        _ => CliError::failure(error),
    })?;

    session.out.line(&format!(
        "{id}: sent the signal {name:?}; the workflow checks its type, and `{} get {id}` shows the outcome",
        session.program
    ))?;
    if task.status == Status::DeadLettered {
        note(&format!(
            "{id} is a dead letter: it will receive the signal after you run `{} requeue {id}`",
            session.program
        ));
    } else if let Some(awaited) = task.waits_for
        && is_for_other_signals(&awaited, name)
    {
        note(&format!(
            "{id} is waiting for {awaited}; the signal {name:?} stays unread until the workflow waits for it"
        ));
    }
    Ok(())
}

/// Returns true if a workflow waits for signals, but not for this one, whose name may then be mistyped. `waits_for` is
/// a list such as `charge, signal approved`.
fn is_for_other_signals(waits_for: &str, name: &str) -> bool {
    waits_for.contains("signal ") && !waits_for.split(", ").any(|awaited| awaited.strip_prefix("signal ") == Some(name))
}
