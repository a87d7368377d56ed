//! Applies an action to a list of ids or to a filter, with the dry run, the confirmation and the output of each.

use clap::Args;
use dtq_core::store::TaskAction;
use dtq_core::types::TaskId;
use dtq_runtime::admin::bulk::{Action, BulkAction};
use dtq_runtime::admin::{ActionOutcome, BulkError, BulkReport, TaskFilter};
use serde::Serialize;

use super::explain::{describe_ids, describe_preview, note_refusal, note_refusals, workflow_hint};
use crate::cli::confirm::Confirmation;
use crate::cli::error::{CliError, CliResult, exit};
use crate::cli::output::note;
use crate::cli::progress::with_progress;
use crate::cli::session::Session;
use crate::views::{self, ActionView, BulkReportView};

/// The options of all actions.
#[derive(Debug, Clone, Args)]
pub(super) struct ActionOptions {
    /// The reason, for the audit log
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(super) reason: String,

    /// Count the tasks to which the action would apply, without changing them
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    confirmation: Confirmation,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,

    /// Print only errors
    #[arg(long, short)]
    quiet: bool,

    /// The `--force` of the requeue commands, for a bulk action.
    #[arg(skip)]
    pub(super) forces_requeue: bool,
}

/// What an action would do.
#[derive(Default, Serialize)]
struct DryRun {
    /// The number of tasks to which the action would apply.
    selected: u64,
    /// How many of the tasks to requeue have already enqueued their `on_failure` task.
    #[serde(skip_serializing_if = "is_zero")]
    after_on_failure: u64,
    /// The number of dead letters that a requeue would discard instead, because a later call has superseded them.
    #[serde(skip_serializing_if = "is_zero")]
    discarded: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl ActionOptions {
    /// Applies an action to the tasks with these ids. `request` is what the store carries out, with options such as
    /// `--force`. `action` only decides the confirmation and the output.
    pub(super) async fn apply_to_ids(
        &self,
        session: &mut Session,
        action: Action,
        request: &TaskAction,
        ids: &[TaskId],
    ) -> CliResult {
        if self.dry_run {
            let mut dry_run = DryRun::default();
            for (id, outcome) in session.client.dry_run_on_ids(ids, request).await? {
                if outcome.is_applied() {
                    dry_run.selected += 1;
                    if action == Action::Requeue
                        && let Some(task) = session.client.get(&id).await?
                    {
                        dry_run.after_on_failure += u64::from(views::on_failure_note(&task).is_some());
                    }
                } else if matches!(outcome, ActionOutcome::Superseded { discarded: true, .. }) {
                    dry_run.discarded += 1;
                } else if !self.json {
                    note_refusal(&id.to_string(), action, &outcome);
                }
            }
            return self.print_dry_run(session, action, &dry_run);
        }

        let is_destructive = !matches!(action, Action::Requeue | Action::RunNow | Action::Change(_));
        if is_destructive {
            self.confirmation.ask(&describe_ids(session, action, ids).await?)?;
        }
        let outcomes = session.client_with_actor().act_on_ids(ids, request, &self.reason).await?;
        self.print_outcomes(session, action, ids, &outcomes).await
    }

    /// Shows what a bulk action would change, asks for confirmation, and applies it to those tasks.
    pub(super) async fn apply_to_matching(
        &self,
        session: &mut Session,
        action: Action,
        filter: TaskFilter,
    ) -> CliResult {
        session.check_queues_exist(&filter.queue).await?;
        let tasks = session.client_with_actor().tasks_matching(filter).with_force(self.forces_requeue);
        let bulk = BulkAction::begin(tasks, action, None).await?;
        let preview = with_progress(bulk.tasks(), bulk.preview()).await?;
        let dry_run = DryRun {
            selected: preview.counts.values().sum(),
            after_on_failure: preview.after_on_failure,
            discarded: preview.skipped.discarded,
        };
        if dry_run.selected == 0
            && !self.json
            && let Some(name) = &bulk.tasks().filter().task
        {
            session.warn_about_task(name).await?;
        }
        if self.dry_run {
            if !self.json {
                note_refusals(action, &preview.skipped);
            }
            return self.print_dry_run(session, action, &dry_run);
        }
        if dry_run.selected == 0 && dry_run.discarded == 0 {
            return self.print_nothing_to_do(session, action, preview.skipped);
        }

        self.confirmation.ask(&describe_preview(action, bulk.tasks().filter(), &preview))?;
        let report = with_progress(bulk.tasks(), bulk.run(&self.reason)).await?;
        self.print_report(session, action, report)
    }

    fn print_dry_run(&self, session: &mut Session, action: Action, dry_run: &DryRun) -> CliResult {
        if self.json {
            return session.out.json(dry_run);
        }
        let mut line = format!("{} would be {}", dry_run.selected, action.past_participle());
        if dry_run.after_on_failure > 0 {
            line += &format!(", {} of them after their `on_failure` task", dry_run.after_on_failure);
        }
        if dry_run.discarded > 0 {
            line += &format!(", {} discarded (superseded by a later call)", dry_run.discarded);
        }
        session.out.line(&line)
    }

    /// Reports that no task matches the filter, or that the action would skip all that do.
    fn print_nothing_to_do(&self, session: &mut Session, action: Action, skipped: BulkReport) -> CliResult {
        let has_matches = skipped != BulkReport::default();
        if !has_matches {
            match action {
                Action::Change(_) => note("no matching tasks need this change; running tasks cannot be changed"),
                _ => note("no matching tasks"),
            }
        }
        if has_matches || self.json {
            self.print_report(session, action, skipped)?;
        }
        Ok(())
    }

    /// Prints the result of a bulk action. The exit code is 1 if a task was refused.
    fn print_report(&self, session: &mut Session, action: Action, report: BulkReport) -> CliResult {
        let has_refusals = !report.key_conflicts.is_empty() || !report.refused.is_empty();
        if self.json {
            session.out.json(&BulkReportView::from(report))?;
        } else {
            for conflict in &report.key_conflicts {
                note(&format!("{}: {}", conflict.id, ActionOutcome::KeyConflict(conflict.owner.clone())));
            }
            note_refusals(action, &report);
            if !self.quiet {
                session.out.line(&report.summary(action))?;
            }
        }
        if has_refusals { Err(CliError::silent(exit::FAILURE)) } else { Ok(()) }
    }

    /// Prints the outcome for each task. The exit code is 1 if the action did not apply to one. Cancelling a finished
    /// task counts as a success.
    pub(super) async fn print_outcomes(
        &self,
        session: &mut Session,
        action: Action,
        ids: &[TaskId],
        outcomes: &[ActionOutcome],
    ) -> CliResult {
        let mut all_succeeded = true;
        for (id, outcome) in ids.iter().zip(outcomes) {
            let view = ActionView::new(id, action, outcome);
            let was_already_finished = action == Action::Cancel && matches!(outcome, ActionOutcome::InvalidStatus(_));
            let succeeded = outcome.is_applied() || was_already_finished;
            all_succeeded &= succeeded;

            if self.json && action == Action::Cancel {
                session.out.json(&views::CancellationView::new(id, outcome))?;
            } else if self.json {
                session.out.json(&view)?;
            } else if !succeeded {
                note_refusal(&id.to_string(), action, outcome);
            } else if !self.quiet {
                let hint = if action == Action::Cancel { workflow_hint(session, id, outcome).await } else { "" };
                session.out.line(&format!("{id}: {}{hint}", view.message))?;
            }
        }
        if all_succeeded { Ok(()) } else { Err(CliError::silent(exit::FAILURE)) }
    }
}

impl From<BulkError> for CliError {
    fn from(error: BulkError) -> Self {
        match error {
            BulkError::Store(error) => error.into(),
            // The other error is `InvalidStatus`, whose message this completes. `change` has already checked its
            // options.
            error => Self::usage(format!("{error} with --status")),
        }
    }
}
