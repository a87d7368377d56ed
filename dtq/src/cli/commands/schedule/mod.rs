//! The command `schedule`: manages schedules.

mod act;
mod list;
mod make;

use clap::Subcommand;

use crate::admin::views::ScheduleView;
use crate::cli::failure::{Done, Failure};
use crate::cli::session::{Session, unknown};
use crate::client::ScheduleError;
use crate::types::ScheduleId;

/// Commands for schedules.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum ScheduleVerb {
    /// List schedules with their times and their next run
    List(list::List),
    /// Enqueue a task of schedules now; their next run does not change
    Run(act::Selection),
    /// Pause schedules until they are resumed
    Pause(act::Selection),
    /// Resume paused schedules
    Resume(act::Selection),
    /// Add a schedule
    Add(make::Make),
    /// Replace the times, the task or the options of a schedule that was added at run time
    Change(make::Make),
    /// Remove schedules that were added at run time, after a confirmation
    Remove(act::Remove),
}

impl ScheduleVerb {
    /// Returns the name of the task that the command enqueues, if any.
    pub(in crate::cli) fn task(&self) -> Option<&str> {
        match self {
            Self::Add(verb) | Self::Change(verb) => Some(verb.task()),
            _ => None,
        }
    }

    pub(super) async fn run(&self, session: &mut Session) -> Done {
        match self {
            Self::List(verb) => verb.run(session).await,
            Self::Run(verb) => verb.run_now(session).await,
            Self::Pause(verb) => verb.set_paused(session, true).await,
            Self::Resume(verb) => verb.set_paused(session, false).await,
            Self::Add(verb) => verb.run(session, false).await,
            Self::Change(verb) => verb.run(session, true).await,
            Self::Remove(verb) => verb.run(session).await,
        }
    }
}

/// Converts an error for the command line.
async fn explain(session: &Session, error: ScheduleError) -> Failure {
    match error {
        ScheduleError::NotFound(id) => not_found(session, &id).await,
        ScheduleError::Store(_) | ScheduleError::Busy(_) => Failure::work(error),
        error => Failure::usage(error),
    }
}

async fn not_found(session: &Session, id: &ScheduleId) -> Failure {
    let known = session.client.schedules().list().await.unwrap_or_default();
    let known: Vec<_> = known.iter().map(|info| info.schedule.spec.id.to_string()).collect();
    let known: Vec<_> = known.iter().map(String::as_str).collect();
    unknown("schedule", &id.to_string(), &known, &format!("`{} schedule list` lists them", session.program))
}

/// Prints a schedule as it is after a change.
async fn print_json(session: &mut Session, id: &ScheduleId) -> Done {
    match session.client.schedules().get(id).await? {
        Some(info) => session.out.json(&ScheduleView::new(&info)),
        None => Err(not_found(session, id).await),
    }
}
