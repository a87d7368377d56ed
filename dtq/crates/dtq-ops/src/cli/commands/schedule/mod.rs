//! The `schedule` command: manages schedules.

mod actions;
mod add;
mod backfill;
mod list;
mod show;

use clap::Subcommand;
use dtq_core::types::ScheduleId;
use dtq_runtime::client::{ScheduleError, ScheduleInfo};

use crate::cli::error::{CliError, CliResult};
use crate::cli::session::{Session, unknown};
use crate::views::ScheduleView;

/// Commands for schedules.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum ScheduleCommand {
    /// List schedules with their timing and next run
    List(list::List),
    /// Show a schedule with its recent runs and their outcomes
    Show(show::Show),
    /// Run schedules now, or their last complete period, without changing their next run
    Run(actions::Run),
    /// Run the periods of a past range, after a confirmation
    Backfill(backfill::Backfill),
    /// Pause schedules until they are resumed
    Pause(actions::Selection),
    /// Resume paused schedules, after a confirmation if they owe periods
    Resume(actions::Resume),
    /// Add a schedule
    Add(add::ScheduleArgs),
    /// Change a schedule that was added at run time; it keeps the options that are not given
    Change(add::ScheduleArgs),
    /// Remove schedules that were added at run time, after a confirmation
    Remove(actions::Remove),
}

impl ScheduleCommand {
    /// Returns the name of the task that the command enqueues, if any.
    pub(in crate::cli) fn task(&self) -> Option<&str> {
        match self {
            Self::Add(command) | Self::Change(command) => Some(command.task()),
            _ => None,
        }
    }

    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        match self {
            Self::List(command) => command.run(session).await,
            Self::Show(command) => command.run(session).await,
            Self::Run(command) => command.run(session).await,
            Self::Backfill(command) => command.run(session).await,
            Self::Pause(command) => command.pause(session).await,
            Self::Resume(command) => command.run(session).await,
            Self::Add(command) => command.run(session, add::Mode::Add).await,
            Self::Change(command) => command.run(session, add::Mode::Change).await,
            Self::Remove(command) => command.run(session).await,
        }
    }
}

/// Converts the error of a result for the command line.
async fn or_cli_error<T>(session: &Session, result: Result<T, ScheduleError>) -> CliResult<T> {
    match result {
        Ok(value) => Ok(value),
        Err(ScheduleError::NotFound(id)) => Err(not_found(session, &id).await),
        Err(error @ (ScheduleError::Store(_) | ScheduleError::Busy(_))) => Err(CliError::failure(error)),
        Err(error) => Err(CliError::usage(error)),
    }
}

async fn not_found(session: &Session, id: &ScheduleId) -> CliError {
    let known = session.client.schedules().list().await.unwrap_or_default();
    let known: Vec<_> = known.iter().map(|info| info.schedule.spec.id.to_string()).collect();
    let known: Vec<_> = known.iter().map(String::as_str).collect();
    unknown("schedule", &id.to_string(), &known, &format!("Run `{} schedule list` to list them", session.program))
}

async fn stored(session: &Session, id: &ScheduleId) -> CliResult<ScheduleInfo> {
    match session.client.schedules().get(id).await? {
        Some(info) => Ok(info),
        None => Err(not_found(session, id).await),
    }
}

/// Prints a schedule as it is after a change.
async fn print_json(session: &mut Session, id: &ScheduleId) -> CliResult {
    let info = stored(session, id).await?;
    session.out.json(&ScheduleView::new(&info))
}
