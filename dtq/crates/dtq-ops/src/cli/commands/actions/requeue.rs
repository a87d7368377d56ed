//! The `requeue` and `dlq requeue` commands.

use clap::Args;
use dtq_core::store::{RequeueFrom, RequeueMode, TaskAction};
use dtq_core::types::TaskId;
use dtq_runtime::admin::bulk::Action;
use dtq_runtime::admin::{RequeueError, TaskFilter};
use dtq_runtime::registry::payload_check;
use dtq_runtime::registry::signature::Signature;

use super::{Selection, check_scope};
use crate::cli::error::{CliError, CliResult};
use crate::cli::output::note;
use crate::cli::session::Session;
use crate::views::on_failure_note;

/// The tasks to requeue.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct RequeueSelection {
    /// Requeue workflows that have started tasks after a step that would run again, and steps without their workflow;
    /// a refusal lists the risks
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    selection: Selection,
}

impl RequeueSelection {
    pub(in crate::cli) async fn run_on_dead_letters(&self, session: &mut Session) -> CliResult {
        let filter = self.selection.filter.0.clone().for_dead_letters().map_err(CliError::usage)?;
        self.run(session, filter).await
    }

    async fn run(&self, session: &mut Session, filter: TaskFilter) -> CliResult {
        let mut options = self.selection.options.clone();
        let Some(ids) = self.selection.ids(session).await? else {
            check_scope(Action::Requeue, &filter)?;
            options.forces_requeue = self.force;
            return options.apply_to_matching(session, Action::Requeue, filter).await;
        };
        note_on_failure_tasks(session, &ids).await?;
        let from = RequeueFrom::Unsuccessful;
        let request = TaskAction::Requeue {
            from,
            payload: None,
            payload_hash: None,
            mode: RequeueMode::Continue,
            force: self.force,
        };
        options.apply_to_ids(session, Action::Requeue, &request, &ids).await
    }
}

/// Mentions the `on_failure` tasks that these tasks have enqueued.
async fn note_on_failure_tasks(session: &Session, ids: &[TaskId]) -> CliResult {
    for id in ids {
        if let Some(text) = session.client.get(id).await?.as_ref().and_then(on_failure_note) {
            note(&format!("{id}: {text}"));
        }
    }
    Ok(())
}

/// The finished tasks to run again.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Requeue {
    /// Replace the arguments with this JSON object; requires ids or --key, and --restart for a workflow
    #[arg(long, value_name = "JSON", conflicts_with = "dry_run")]
    arguments: Option<String>,

    /// Also requeue tasks that succeeded, and delete their results; requires ids or --key
    #[arg(long, conflicts_with = "dry_run")]
    include_succeeded: bool,

    /// Start from the beginning: discard the checkpoint of a task, or the history of a workflow; requires ids or --key
    #[arg(long, conflicts_with = "dry_run")]
    restart: bool,

    /// Cancel the tasks as they are requeued, so that a failed workflow compensates instead of retrying; requires ids
    /// or --key
    #[arg(long, conflicts_with_all = ["restart", "dry_run"])]
    cancel: bool,

    /// Let a saga skip its failed compensations and final steps, or else its steps in doubt, once you have dealt with
    /// them by hand; requires ids or --key
    #[arg(long, conflicts_with_all = ["restart", "cancel", "dry_run"])]
    skip_failed: bool,

    #[command(flatten)]
    selection: RequeueSelection,
}

impl Requeue {
    pub(in crate::cli) async fn run(&self, session: &mut Session) -> CliResult {
        let RequeueSelection { force, selection } = &self.selection;
        let needs_ids =
            self.arguments.is_some() || self.include_succeeded || self.restart || self.cancel || self.skip_failed;
        if !needs_ids {
            return self.selection.run(session, selection.filter.0.clone()).await;
        }
        let Some(ids) = selection.ids(session).await? else {
            return Err(CliError::usage(
                "--restart, --cancel, --skip-failed, --arguments and --include-succeeded only apply to individual \
                 tasks: select them by id or with --key",
            ));
        };

        let mut requeue = session.client_with_actor().requeue(ids.clone());
        if let Some(arguments) = &self.arguments {
            check_arguments(session, &ids, arguments).await?;
            requeue = requeue.arguments(arguments.clone());
        }
        if self.include_succeeded {
            requeue = requeue.include_succeeded();
        }
        if self.cancel {
            requeue = requeue.cancel();
        }
        if self.skip_failed {
            requeue = requeue.skip_failed();
        }
        if self.restart {
            requeue = requeue.restart();
        }
        if *force {
            requeue = requeue.force();
        }
        requeue.set_registry(session.registry.clone());
        note_on_failure_tasks(session, &ids).await?;
        let options = &selection.options;
        let outcomes = requeue.send(&*options.reason).await?;
        options.print_outcomes(session, Action::Requeue, &ids, &outcomes).await
    }
}

/// Checks new arguments against the types of the given tasks, if this program has them.
async fn check_arguments(session: &Session, ids: &[TaskId], arguments: &str) -> CliResult {
    for id in ids {
        let Some(record) = session.client.get(id).await? else { continue };
        match Signature::find(session.registry.as_ref(), &record.task) {
            Some(task) => payload_check::check_edited(&task, &record.payload, arguments.as_bytes())
                .map_err(|error| CliError::usage(format!("task {:?}: {error}", record.task)))?,
            None => note(&format!(
                "{id}: {} does not define the task {:?}, so its arguments were not checked",
                session.program, record.task
            )),
        }
    }
    Ok(())
}

impl From<RequeueError> for CliError {
    fn from(error: RequeueError) -> Self {
        match error {
            RequeueError::Store(error) => error.into(),
            error => Self::usage(error),
        }
    }
}
