//! The `dlq` command: the commands for tasks, restricted to dead letters.

use clap::Subcommand;
use dtq_runtime::admin::bulk::Action;

use super::actions::{RequeueSelection, Selection};
use super::list::List;
use crate::cli::error::CliResult;
use crate::cli::session::Session;

/// Commands for dead letters.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum DlqCommand {
    /// List dead letters, oldest first
    #[command(mut_arg("status", hide))]
    List(List),
    /// Requeue dead letters; their attempt count restarts at 1
    #[command(mut_arg("status", hide))]
    Requeue(RequeueSelection),
    /// Remove dead letters from the list, but keep their records until their retention period ends
    #[command(mut_arg("status", hide))]
    Discard(Selection),
    /// Delete dead letters and their records
    #[command(mut_arg("status", hide))]
    Purge(Selection),
}

fn hide(arg: clap::Arg) -> clap::Arg {
    arg.hide(true)
}

impl DlqCommand {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        match self {
            Self::List(command) => command.run_on_dead_letters(session).await,
            Self::Requeue(selection) => selection.run_on_dead_letters(session).await,
            Self::Discard(selection) => selection.run_on_dead_letters(session, Action::Discard).await,
            Self::Purge(selection) => selection.run_on_dead_letters(session, Action::Purge).await,
        }
    }
}
