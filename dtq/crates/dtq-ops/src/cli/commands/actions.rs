//! The commands that apply an action to tasks, such as `cancel`, `requeue` and `queue purge`.
//!
//! A [`Selection`] is either a list of ids, which `--key` looks up, or a filter. An action on ids prints the outcome
//! for each task. An action on a filter is a *bulk action*: it counts the matching tasks, asks for confirmation, and
//! prints one summary.

mod apply;
mod explain;
mod requeue;

use apply::ActionOptions;
use clap::Args;
use dtq_core::build;
use dtq_core::store::TaskAction;
use dtq_core::types::{QueueName, Status, TaskId};
use dtq_runtime::admin::TaskFilter;
use dtq_runtime::admin::bulk::Action;
pub(super) use requeue::{Requeue, RequeueSelection};

use crate::cli::call_options::ChangeOptionArgs;
use crate::cli::error::{CliError, CliResult};
use crate::cli::filter::FilterArgs;
use crate::cli::session::Session;

/// The tasks to act on: by id, by key, or by a filter.
#[derive(Debug, Clone, Args)]
#[command(after_help = "The exit code is 1 if the action is refused for a task, or if you decline the confirmation.")]
pub(in crate::cli) struct Selection {
    /// Task ids, such as default:5-1796025140123-7; alternatively, use --key or a filter
    #[arg(conflicts_with_all = FilterArgs::ids_except(&[]), conflicts_with = "key", value_name = "ID")]
    ids: Vec<TaskId>,

    /// Select the tasks with this idempotency key or unique key; --queue and --task narrow the search
    #[arg(long, value_name = "KEY", conflicts_with_all = FilterArgs::ids_except(&["queue", "task"]))]
    key: Option<String>,

    #[command(flatten)]
    options: ActionOptions,

    #[command(flatten)]
    filter: FilterArgs,
}

impl Selection {
    pub(super) async fn run(&self, session: &mut Session, action: Action) -> CliResult {
        self.run_with(session, action, self.filter.0.clone()).await
    }

    /// Applies a form of the action that needs ids or a key, because it has this `flag`.
    pub(super) async fn run_on_ids(
        &self,
        session: &mut Session,
        action: Action,
        request: &TaskAction,
        flag: &str,
    ) -> CliResult {
        let ids = self.ids(session).await?;
        let ids = ids.ok_or_else(|| {
            CliError::usage(format!("{flag} only applies to individual workflows: select them by id or with --key"))
        })?;
        self.options.apply_to_ids(session, action, request, &ids).await
    }

    /// Applies the action, and lets the filter select only dead letters.
    pub(super) async fn run_on_dead_letters(&self, session: &mut Session, action: Action) -> CliResult {
        let filter = self.filter.0.clone().for_dead_letters().map_err(CliError::usage)?;
        self.run_with(session, action, filter).await
    }

    async fn run_with(&self, session: &mut Session, action: Action, filter: TaskFilter) -> CliResult {
        if let Some(ids) = self.ids(session).await? {
            return self.options.apply_to_ids(session, action, &action.by_id(), &ids).await;
        }
        check_scope(action, &filter)?;
        self.options.apply_to_matching(session, action, filter).await
    }

    /// Returns the selected ids, or `None` if the tasks are selected by a filter.
    async fn ids(&self, session: &Session) -> CliResult<Option<Vec<TaskId>>> {
        if let Some(key) = &self.key {
            let filter = &self.filter.0;
            return Ok(Some(session.ids_by_key(key, &filter.queue, filter.task.as_deref()).await?));
        }
        if self.ids.is_empty() { Ok(None) } else { Ok(Some(self.ids.clone())) }
    }
}

/// Refuses a filter that is so broad that it is probably a mistake.
fn check_scope(action: Action, filter: &TaskFilter) -> CliResult {
    if action == Action::RunNow {
        // These tasks would run anyway, so any condition is enough.
        if *filter == TaskFilter::default() {
            return Err(CliError::usage("select tasks by id, with --key, or with a filter such as --status retrying"));
        }
    } else if filter.queue.is_empty() && filter.task.is_none() {
        return Err(CliError::usage(
            "select tasks by id, with --key, or with a filter that includes --queue or --task",
        ));
    }
    Ok(())
}

/// The tasks to cancel.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Cancel {
    /// End workflows without compensation, and without waiting for their steps; requires ids or --key
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    selection: Selection,
}

impl Cancel {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        if !self.force {
            return self.selection.run(session, Action::Cancel).await;
        }
        let request = TaskAction::Cancel { statuses: Vec::new(), force: true };
        self.selection.run_on_ids(session, Action::Cancel, &request, "--force").await
    }
}

/// The tasks to change, and their new options.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Change {
    #[command(flatten)]
    options: ChangeOptionArgs,

    #[command(flatten)]
    selection: Selection,
}

impl Change {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let changes = self.options.0.to_changes(&session.client).map_err(CliError::usage)?;
        self.selection.run(session, Action::Change(changes)).await
    }
}

/// The queue whose backlog to delete.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct PurgeQueue {
    /// The queue
    #[arg(value_name = "QUEUE")]
    queue: QueueName,

    /// Only tasks with this name
    #[arg(long, value_name = "NAME")]
    task: Option<String>,

    /// Also cancel running tasks
    #[arg(long)]
    include_running: bool,

    #[command(flatten)]
    options: ActionOptions,
}

impl PurgeQueue {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let filter = build!(TaskFilter {
            queue: vec![self.queue.clone()],
            status: if self.include_running { Status::UNFINISHED.to_vec() } else { Status::BACKLOG.to_vec() },
            task: self.task.clone(),
            ..TaskFilter::default()
        });
        self.options.apply_to_matching(session, Action::PurgeBacklog, filter).await
    }
}
