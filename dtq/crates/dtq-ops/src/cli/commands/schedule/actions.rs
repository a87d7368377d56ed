//! The commands `schedule run`, `pause`, `resume` and `remove`.

use clap::Args;
use dtq_core::types::ScheduleId;
use dtq_runtime::client::Schedules;

use super::{not_found, or_cli_error, print_json};
use crate::cli::commands::PauseAction;
use crate::cli::confirm::Confirmation;
use crate::cli::error::CliResult;
use crate::cli::session::Session;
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

    /// Enqueues a task of each schedule, and prints its id.
    pub(super) async fn run_now(&self, session: &mut Session) -> CliResult {
        for id in &self.ids {
            let handle = or_cli_error(session, self.schedules(session).run_now(id).await).await?;
            if self.json {
                session.out.json(&ScheduleRunView::new(id, handle.id()))?;
            } else {
                session.out.line(&handle.id().to_string())?;
            }
        }
        Ok(())
    }

    /// Pauses or resumes the schedules.
    pub(super) async fn set_paused(&self, session: &mut Session, action: PauseAction) -> CliResult {
        for id in &self.ids {
            let schedules = self.schedules(session);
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
