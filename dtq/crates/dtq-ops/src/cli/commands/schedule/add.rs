//! The commands `schedule add` and `schedule change`.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgGroup, Args};
use dtq_core::internal::times::duration;
use dtq_core::schedule::Recurrence;
use dtq_core::types::{MissedRunPolicy, OverlapPolicy, Timing};
use dtq_runtime::client::NewSchedule;
use dtq_runtime::registry::definition::Definition;

use super::{or_cli_error, print_json};
use crate::cli::call_options::ScheduleOptionArgs;
use crate::cli::commands::enqueue::CallArgs;
use crate::cli::error::{CliError, CliResult};
use crate::cli::session::Session;
use crate::text::times::absolute;

/// The schedule to add or to change.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("timing").args(["cron", "every"]).required(true))]
pub(in crate::cli) struct ScheduleArgs {
    /// The schedule's name, which must be unique in its queue
    #[arg(value_name = "NAME")]
    name: String,

    #[command(flatten)]
    call: CallArgs,

    #[command(flatten)]
    options: ScheduleOptionArgs,

    /// A cron expression: minute, hour, day, month, day of the week, such as "30 2 * * *"
    #[arg(long, value_name = "EXPRESSION", conflicts_with = "every")]
    cron: Option<String>,

    /// The time zone of the cron expression, such as Europe/Berlin
    #[arg(long, value_name = "ZONE", default_value = Timing::UTC, conflicts_with = "every")]
    tz: String,

    /// An interval such as 15m, instead of a cron expression
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    every: Option<Duration>,

    /// What to do about runs that were missed because no worker was running: skip them, enqueue one task, or one task
    /// for each
    #[arg(long, default_value = "once", value_parser = one_of(MissedRunPolicy::ALL, MissedRunPolicy::as_str))]
    missed: MissedRunPolicy,

    /// What to do when a run is due and the previous task is not finished: enqueue a task anyway, or skip the run
    #[arg(long, default_value = "allow", value_parser = one_of(OverlapPolicy::ALL, OverlapPolicy::as_str))]
    overlap: OverlapPolicy,

    /// The reason, for the audit log
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,

    /// Print a JSON object
    #[arg(long)]
    json: bool,
}

/// Parses a policy by its name. The values have no help texts, so that the help of the command stays short.
fn one_of<T: Copy + Send + Sync + 'static, const N: usize>(
    all: [T; N],
    name: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    let find = move |text: String| all.into_iter().find(|policy| name(*policy) == text).ok_or("unknown policy");
    PossibleValuesParser::new(all.map(name)).try_map(find)
}

/// Whether the schedule is new or replaces an existing one.
pub(super) enum Mode {
    Add,
    Change,
}

impl ScheduleArgs {
    /// Returns the name of the schedule's task.
    pub(super) fn task(&self) -> &str {
        &self.call.task
    }

    /// Adds or changes the schedule, and prints its next run.
    pub(super) async fn run(&self, session: &mut Session, mode: Mode) -> CliResult {
        let recurrence = match &self.cron {
            Some(expression) => Recurrence::cron(expression, &self.tz),
            // clap requires either `--cron` or `--every`.
            None => Recurrence::every(self.every.unwrap_or_default()),
        };
        let recurrence = recurrence.map_err(CliError::usage)?;
        let description = recurrence.to_string();
        let next = recurrence.next_after(session.now().await?);
        let task = self.call.task(session, &self.options.0, Definition::resolve_scheduled).await?;
        let schedule = NewSchedule::from_task(&self.name, recurrence, task).map_err(CliError::usage)?;
        let schedule = schedule.missed(self.missed).overlap(self.overlap);
        let id = schedule.id().clone();
        let schedules = session.client_with_actor().schedules().reason(&*self.reason);
        let result = match mode {
            Mode::Add => schedules.add(schedule).await.map(drop),
            Mode::Change => schedules.change(schedule).await,
        };
        or_cli_error(session, result).await?;
        if self.json {
            return print_json(session, &id).await;
        }
        let next = next.map(|at| format!("; next run at {}", absolute(at))).unwrap_or_default();
        session.out.line(&format!("{id}: {description}{next}"))
    }
}
