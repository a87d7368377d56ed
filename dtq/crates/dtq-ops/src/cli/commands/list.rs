//! The `list` command: lists the tasks that match a filter.

use clap::Args;
use dtq_core::types::{Status, TaskSummary, Timestamp};
use dtq_runtime::admin::TaskFilter;
use dtq_runtime::admin::scan::Scan;

use super::get::{attempts_of_max, precedes_attempt, style};
use crate::cli::error::{CliError, CliResult};
use crate::cli::filter::FilterArgs;
use crate::cli::output::{Cell, Table, ago, name_column, note, relative, text_column};
use crate::cli::progress::with_progress;
use crate::cli::session::Session;
use crate::common::unknown_tasks::waits_for_worker;
use crate::views;

/// The tasks to list.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct List {
    /// List the newest tasks first
    #[arg(long)]
    newest_first: bool,

    /// The maximum number of tasks
    #[arg(long, value_name = "N", default_value_t = 50)]
    limit: usize,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    filter: FilterArgs,
}

impl List {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        self.print(session, self.filter.0.clone(), "no matching tasks").await
    }

    pub(super) async fn run_on_dead_letters(&self, session: &mut Session) -> CliResult {
        let filter = self.filter.0.clone().for_dead_letters().map_err(CliError::usage)?;
        self.print(session, filter, "no matching dead letters").await
    }

    async fn print(&self, session: &mut Session, filter: TaskFilter, if_empty: &str) -> CliResult {
        let mut selected = session.select(filter).await?;
        if self.newest_first {
            selected = selected.newest_first();
        }
        let scan = Scan::start(&selected, Some(&mut session.unavailable)).await?;
        // Reads one more than it shows, to find out whether there are more.
        let mut tasks = with_progress(&selected, scan.take(self.limit.saturating_add(1))).await?;
        let more = tasks.len() > self.limit;
        tasks.truncate(self.limit);

        let workers = session.client.workers_if_available().await?;
        let unknown = |task: &TaskSummary| waits_for_worker(&workers, task);
        if self.json {
            tasks.iter().try_for_each(|task| session.out.json(&views::TaskView::new(task, unknown(task))))?;
        } else {
            let now = session.now().await?;
            session.out.table(&table(&tasks, now, unknown), if_empty)?;
        }

        if let Some(name) = selected.filter().task.as_ref().filter(|_| tasks.is_empty()) {
            session.warn_about_task(name).await?;
        }
        if more {
            note(&format!("showing only the first {}; raise --limit to see more", self.limit));
        }
        Ok(())
    }
}

fn table(tasks: &[TaskSummary], now: Timestamp, unknown: impl Fn(&TaskSummary) -> bool) -> Table {
    let headings = [
        name_column("id"),
        name_column("task"),
        text_column("key"),
        name_column("status"),
        name_column("attempts"),
        name_column("enqueued"),
        name_column("next"),
        text_column("error"),
    ];
    let mut table = Table::new(&headings);
    for task in tasks {
        let waits_for = task.waits_for.as_deref().unwrap_or_default();
        let next = match (task.due_at, task.finished_at) {
            _ if unknown(task) => "no live worker can run it".to_owned(),
            _ if task.cancel_requested => "cancellation requested".to_owned(),
            (Some(due), _) if waits_for.is_empty() => format!("due {}", relative(due, now)),
            (Some(due), _) => {
                let timer = if task.is_workflow { "timer " } else { "" };
                format!("waiting for {waits_for} ({timer}due {})", relative(due, now))
            }
            _ if !waits_for.is_empty() => format!("waiting for {waits_for}"),
            (None, Some(finished)) => format!("ended {}", ago(finished, now)),
            (None, None) => String::new(),
        };
        // Errors of earlier attempts are not shown for a task that succeeded, or a workflow that has recovered.
        let failure =
            task.last_failure.as_ref().filter(|_| !matches!(task.status, Status::Succeeded | Status::Waiting));
        table.row([
            (&task.id).into(),
            (&task.task).into(),
            task.key().unwrap_or_default().into(),
            Cell::styled(task.status, style(task.status)),
            attempts(task).into(),
            ago(task.enqueued_at, now).into(),
            next.into(),
            failure.map(ToString::to_string).unwrap_or_default().into(),
        ]);
    }
    table.hide_if_empty("key");
    table
}

/// Formats the number of started attempts and the maximum. For a cancelled task, a listing does not show whether the
/// last attempt started.
fn attempts(task: &TaskSummary) -> String {
    let begun = match task.status {
        Status::Cancelled => return String::new(),
        status => task.attempt.saturating_sub(u32::from(precedes_attempt(status))),
    };
    attempts_of_max(begun, task.max_attempts)
}
