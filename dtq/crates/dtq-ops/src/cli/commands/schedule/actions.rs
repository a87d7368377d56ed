//! The commands `schedule run`, `pause`, `resume` and `remove`.

use clap::Args;
use dtq_core::types::ScheduleId;
use dtq_runtime::client::Schedules;

use super::{not_found, or_cli_error, print_json, stored};
use crate::cli::commands::PauseAction;
use crate::cli::confirm::Confirmation;
use crate::cli::error::CliResult;
use crate::cli::session::Session;
use crate::common::periods::lines;
use crate::text::phrases::count;
use crate::views::{RemovedScheduleView, ScheduleRunView};

/// The selected schedules.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Selection {
    /// Schedules as QUEUE:NAME, as shown by `schedule list`
    #[arg(required = true, value_name = "SCHEDULE")]
    ids: Vec<ScheduleId>,

    /// The reason, for the audit log
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Selection {
    fn schedules(&self, session: &Session) -> Schedules {
        session.client_with_actor().schedules().reason(&*self.reason)
    }

    pub(super) async fn pause(&self, session: &mut Session) -> CliResult {
        let schedules = self.schedules(session);
        self.set_paused(session, &schedules, PauseAction::Pause).await
    }

    async fn set_paused(&self, session: &mut Session, schedules: &Schedules, action: PauseAction) -> CliResult {
        for id in &self.ids {
            let (result, outcome) = match action {
                PauseAction::Pause => (schedules.pause(id).await, "paused"),
                PauseAction::Resume => (schedules.resume(id).await, "resumed"),
            };
            or_cli_error(session, result).await?;
            if self.json {
                print_json(session, id).await?;
            } else {
                session.out.line(&format!("{id}: {outcome}"))?;
            }
        }
        Ok(())
    }
}

/// The schedules to run now.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Run {
    #[command(flatten)]
    selection: Selection,

    /// Run the last complete period even if it has already had a task
    #[arg(long)]
    again: bool,
}

impl Run {
    /// Enqueues a task of each schedule, and prints its id.
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let schedules = self.selection.schedules(session).again(self.again);
        for id in &self.selection.ids {
            let handle = or_cli_error(session, schedules.run_now(id).await).await?;
            if self.selection.json {
                session.out.json(&ScheduleRunView::new(id, handle.id()))?;
            } else {
                session.out.line(&handle.id().to_string())?;
            }
        }
        Ok(())
    }
}

/// The schedules to resume.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Resume {
    #[command(flatten)]
    selection: Selection,

    /// Do not run the periods that a paused schedule owes, even those from before its pause
    #[arg(long)]
    skip_owed: bool,

    #[command(flatten)]
    confirmation: Confirmation,
}

impl Resume {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let schedules = self.selection.schedules(session).skip_owed(self.skip_owed);
        for id in &self.selection.ids {
            let info = stored(session, id).await?;
            let owed = or_cli_error(session, schedules.owed(id).await).await?;
            if owed.is_empty() || !info.schedule.paused {
                continue;
            }
            let (total, list) = (count(owed.len() as u64, "period"), lines(&info, &owed).join("\n  "));
            if self.skip_owed {
                self.confirmation.ask(&format!("This skips {total} of {id}:\n  {list}"))?;
            } else {
                self.confirmation.ask(&format!("This runs {total} of {id}, unless you add --skip-owed:\n  {list}"))?;
            }
        }
        self.selection.set_paused(session, &schedules, PauseAction::Resume).await
    }
}

/// The schedules to remove.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Remove {
    #[command(flatten)]
    selection: Selection,

    #[command(flatten)]
    confirmation: Confirmation,
}

impl Remove {
    /// Asks for confirmation, and removes the schedules.
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let mut lines = vec!["This removes:".to_owned()];
        for id in &self.selection.ids {
            match session.client.schedules().get(id).await? {
                Some(info) => lines.push(format!("  {info}")),
                None => return Err(not_found(session, id).await),
            }
        }
        self.confirmation.ask(&lines.join("\n"))?;
        for id in &self.selection.ids {
            or_cli_error(session, self.selection.schedules(session).remove(id).await).await?;
            if self.selection.json {
                session.out.json(&RemovedScheduleView::new(id))?;
            } else {
                session.out.line(&format!("{id}: removed"))?;
            }
        }
        Ok(())
    }
}
