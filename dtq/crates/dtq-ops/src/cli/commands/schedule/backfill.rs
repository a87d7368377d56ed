//! The `schedule backfill` command.

use clap::Args;
use dtq_core::internal::times::TimeBound;
use dtq_core::types::ScheduleId;

use super::or_cli_error;
use crate::cli::confirm::Confirmation;
use crate::cli::error::CliResult;
use crate::cli::output::note;
use crate::cli::session::Session;
use crate::common::periods::{Preview, lines};
use crate::text::phrases::count;
use crate::views::BackfillView;

/// A past range of a schedule.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Backfill {
    /// The schedule as QUEUE:NAME, as shown by `schedule list`
    #[arg(value_name = "SCHEDULE")]
    id: ScheduleId,

    /// The first day, such as 2027-03-01 in the schedule's zone; or a time, or an age such as 7d
    #[arg(long, value_name = "TIME")]
    from: TimeBound,

    /// The last day; or a time, or an age
    #[arg(long, value_name = "TIME", default_value = "0s")]
    to: TimeBound,

    /// Also run the periods that have already had a task
    #[arg(long)]
    again: bool,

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
        let schedules = session.client_with_actor().schedules().reason(&*self.reason).again(self.again);
        let preview = or_cli_error(session, Preview::read(&schedules, id, (*from, *to), self.again).await).await?;
        let mut tasks = Vec::new();
        if let Some(range) = preview.range {
            let list = lines(&preview.info, &preview.periods).join("\n  ");
            self.confirmation.ask(&format!("{}\n  {list}", preview.headline()))?;
            tasks = or_cli_error(session, schedules.backfill(id, range.start, range.end).await).await?;
            note(&format!("enqueued {}", count(tasks.len() as u64, "period")));
        } else {
            note(
                "nothing was enqueued, because each period that has ended in this range has had a task: requeue those \
                 that failed, or add --again to repeat all",
            );
        }
        if self.json {
            return session.out.json(&BackfillView::new(id, tasks));
        }
        tasks.iter().try_for_each(|task| session.out.line(&task.to_string()))
    }
}
