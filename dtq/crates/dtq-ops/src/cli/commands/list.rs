//! The `list` command: lists the tasks that match a filter.

use clap::Args;
use dtq_core::types::{Status, TaskSummary, Timestamp};
use dtq_runtime::admin::TaskFilter;
use dtq_runtime::admin::scan::Scan;

use super::get::{attempts_of_max, is_attempt_started, style};
use crate::cli::error::{CliError, CliResult};
use crate::cli::filter::FilterArgs;
use crate::cli::output::{Cell, Table, ago, name_cell, note, relative, text_cell};
use crate::cli::progress::with_progress;
use crate::cli::session::Session;
use crate::common::keys::own_key;
use crate::common::unknown_tasks;
use crate::text::phrases::group_name;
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
        session.check_queues_exist(&filter.queue).await?;
        let mut selected = session.client.tasks_matching(filter);
        if self.newest_first {
            selected = selected.newest_first();
        }
        let scan = Scan::start(&selected, Some(&mut session.unavailable)).await?;
        // Reads one more than it shows, to find out whether there are more.
        let mut tasks = with_progress(&selected, scan.take(self.limit.saturating_add(1))).await?;
        let more = tasks.len() > self.limit;
        tasks.truncate(self.limit);

        let workers = session.client.workers_if_available().await?;
        let lacks_worker = |task: &TaskSummary| unknown_tasks::lacks_worker(&workers, task);
        if self.json {
            tasks.iter().try_for_each(|task| session.out.json(&views::TaskView::new(task, lacks_worker(task))))?;
        } else {
            let now = session.now().await?;
            session.out.table(&table(&tasks, now, lacks_worker), if_empty)?;
        }

        if tasks.is_empty()
            && let Some(name) = &selected.filter().task
        {
            session.warn_about_task(name).await?;
        }
        if more {
            note(&format!("showing only the first {}; raise --limit to see more", self.limit));
        }
        Ok(())
    }
}

fn table(tasks: &[TaskSummary], now: Timestamp, lacks_worker: impl Fn(&TaskSummary) -> bool) -> Table {
    let mut table = Table::default();
    for task in tasks {
        let next = if lacks_worker(task) { "no live worker can run it".to_owned() } else { describe_next(task, now) };
        // Errors of earlier attempts are not shown for a task that succeeded, or a workflow that has recovered.
        let has_recovered = matches!(task.status, Status::Succeeded | Status::Waiting);
        let failure = if has_recovered { None } else { task.last_failure.as_ref() };
        table.row([
            name_cell("id", &task.id),
            name_cell("task", &task.task),
            text_cell("key", task.key().and_then(own_key).unwrap_or_default()),
            text_cell("group", task.group.as_deref().map(group_name).unwrap_or_default()),
            name_cell("status", Cell::styled(task.status, style(task.status))),
            name_cell("attempts", attempts(task)),
            name_cell("enqueued", ago(task.enqueued_at, now)),
            name_cell("finished", task.finished_at.map(|finished| ago(finished, now)).unwrap_or_default()),
            name_cell("next", next),
            text_cell("error", failure.map(ToString::to_string).unwrap_or_default()),
        ]);
    }
    for heading in ["key", "group", "finished", "next"] {
        table.hide_if_empty(heading);
    }
    table
}

/// Describes what a task waits for, if anything.
fn describe_next(task: &TaskSummary, now: Timestamp) -> String {
    if task.cancel_requested {
        return "cancellation requested".to_owned();
    }
    let due = task.due_at.map(|due| format!("due {}", relative(due, now)));
    let waits_for = task.waits_for.as_deref().unwrap_or_default();
    if waits_for.is_empty() {
        return due.unwrap_or_default();
    }
    let timer = if task.policy.workflow { "timer " } else { "" };
    match due {
        Some(due) => format!("waiting for {waits_for} ({timer}{due})"),
        None => format!("waiting for {waits_for}"),
    }
}

/// Formats the number of started attempts and the maximum. For a cancelled task, a listing does not show whether the
/// last attempt started.
fn attempts(task: &TaskSummary) -> String {
    if task.status == Status::Cancelled {
        return String::new();
    }
    let started = if is_attempt_started(task.status, task.policy.workflow) {
        task.attempt
    } else {
        task.attempt.saturating_sub(1)
    };
    attempts_of_max(started, task.policy.max_attempts)
}
