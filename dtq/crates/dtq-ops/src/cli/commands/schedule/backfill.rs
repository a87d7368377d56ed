//! The `schedule backfill` command.

use clap::Args;
use dtq_core::internal::times::TimeBound;
use dtq_core::types::ScheduleId;

use super::or_cli_error;
use crate::cli::confirm::Confirmation;
use crate::cli::error::CliResult;
use crate::cli::session::Session;
use crate::text::phrases::count;
use crate::views::BackfillView;

/// A past range of a schedule.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Backfill {
    /// The schedule as QUEUE:NAME, as shown by `schedule list`
    #[arg(value_name = "SCHEDULE")]
    id: ScheduleId,

    /// Repeat the runs after this time, such as 2027-03-01 or 2027-03-01T08:00Z, or after an age such as 7d
    #[arg(long, value_name = "TIME")]
    from: TimeBound,

    /// Repeat the runs up to and including this time
    #[arg(long, value_name = "TIME", default_value = "0s")]
    to: TimeBound,

    /// The reason, for the audit log
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,

    /// Print a JSON object
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    confirmation: Confirmation,
}

impl Backfill {
    /// Asks for confirmation, enqueues a task for each period, and prints their ids.
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let Self { id, from, to, .. } = self;
        let schedules = session.client_with_actor().schedules().reason(&*self.reason);
        let periods = or_cli_error(session, schedules.periods(id, *from, *to).await).await?;
        let Some((first, last)) = periods.first().zip(periods.last()) else { return Ok(()) };
        let (from, to) = (first.start, last.end);
        self.confirmation
            .ask(&format!("This runs {} of {id}, from {from} to {to}.", count(periods.len() as u64, "period")))?;

        let tasks = or_cli_error(session, schedules.backfill(id, from, to).await).await?;
        if self.json {
            return session.out.json(&BackfillView::new(id, tasks));
        }
        tasks.iter().try_for_each(|task| session.out.line(&task.to_string()))
    }
}
