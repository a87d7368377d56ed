//! The `dlq` command: the commands for tasks, restricted to dead letters.

use clap::{Args, Subcommand};
use dtq_runtime::admin::bulk::Action;
use dtq_runtime::admin::scan::Scan;

use super::actions::{RequeueSelection, Selection};
use super::list::List;
use crate::cli::error::{CliError, CliResult};
use crate::cli::filter::FilterArgs;
use crate::cli::output::{Table, ago, name_column, note, number_column, text_column};
use crate::cli::progress::with_progress;
use crate::cli::session::Session;
use crate::text::phrases::count;
use crate::views;

/// Commands for dead letters.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum DlqCommand {
    /// List dead letters, oldest first
    #[command(mut_arg("status", hide))]
    List(List),
    /// Count dead letters by queue, task and error
    #[command(mut_arg("status", hide))]
    Group(Group),
    /// Show the records of dead letters; the same as `get`
    Show(super::get::Get),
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
            Self::Group(command) => command.run(session).await,
            Self::Show(command) => command.run(session).await,
            Self::Requeue(selection) => selection.run_on_dead_letters(session).await,
            Self::Discard(selection) => selection.run_on_dead_letters(session, Action::Discard).await,
            Self::Purge(selection) => selection.run_on_dead_letters(session, Action::Purge).await,
        }
    }
}

/// The dead letters to count.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Group {
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    filter: FilterArgs,
}

impl Group {
    async fn run(&self, session: &mut Session) -> CliResult {
        let tasks = session.select(self.filter.0.clone().for_dead_letters().map_err(CliError::usage)?).await?;
        let scan = Scan::start(&tasks, Some(&mut session.unavailable)).await?;
        let errors = with_progress(&tasks, scan.error_groups()).await?;
        if errors.others > 0 {
            note(&format!("not shown: {} in other groups", count(errors.others, "dead letter")));
        }
        if self.json {
            return errors.groups.iter().try_for_each(|group| session.out.json(&views::ErrorGroupView::new(group)));
        }

        let now = session.now().await?;
        let columns = [
            number_column("count"),
            name_column("queue"),
            name_column("task"),
            name_column("kind"),
            name_column("latest"),
            name_column("example"),
            text_column("pattern"),
        ];
        let mut table = Table::new(&columns);
        for group in &errors.groups {
            table.row([
                group.count.into(),
                (&group.queue).into(),
                (&group.task).into(),
                group.error_kind.as_str().into(),
                ago(group.last_at, now).into(),
                (&group.example).into(),
                (&group.error_pattern).into(),
            ]);
        }
        session.out.table(&table, "no matching dead letters")
    }
}
