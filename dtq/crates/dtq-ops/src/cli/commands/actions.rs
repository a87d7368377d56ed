//! The commands that apply an action to tasks: `cancel`, `run-now`, `change`, `requeue`, `queue purge`, and those of `dlq`.

use std::collections::BTreeMap;

use clap::{ArgGroup, Args};
use dtq_core::store::TaskAction;
use dtq_core::types::{Effect, Failure, QueueName, Status, TaskId};
use dtq_runtime::admin::bulk::{Action, BulkAction, Preview};
use dtq_runtime::admin::requeue_guard::RequeueGuard;
use dtq_runtime::admin::{ActionOutcome, BulkError, BulkReport, RequeueError, TaskFilter};
use dtq_runtime::registry::payload_check;
use dtq_runtime::registry::signature::Signature;
use serde::Serialize;

use crate::cli::call_options::ChangeOptionArgs;
use crate::cli::confirm::Confirmation;
use crate::cli::error::{CliError, CliResult, exit};
use crate::cli::filter::FilterArgs;
use crate::cli::output::note;
use crate::cli::progress::with_progress;
use crate::cli::session::Session;
use crate::text::phrases::count;
use crate::views::{self, ActionView, BulkReportView};

/// The number of error groups that a confirmation shows.
const SHOWN_ERRORS: usize = 5;

/// The tasks to act on: by id, by key, or by a filter that names their queues or their task.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("which").args(["ids", "key", "queue", "task"]).required(true).multiple(true))]
pub(in crate::cli) struct Selection {
    /// Task ids, such as default:5-1796025140123-7; alternatively, use --key, or a filter with --queue or --task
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

/// The options of all actions.
#[derive(Debug, Clone, Args)]
struct ActionOptions {
    /// The reason, for the audit log
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,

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

    /// Only the requeue commands set this.
    #[arg(skip)]
    guard: RequeueGuard,
}

/// The tasks to requeue.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct RequeueSelection {
    /// Requeue workflows despite these effects, such as ran:alert; a refusal lists what needs to be confirmed
    #[arg(long, value_name = "EFFECT", value_delimiter = ',')]
    confirm: Vec<String>,

    #[command(flatten)]
    selection: Selection,
}

impl RequeueSelection {
    pub(super) async fn run_on_dead_letters(&self, session: &mut Session) -> CliResult {
        self.guarded(session).run_on_dead_letters(session, Action::Requeue).await
    }

    fn guarded(&self, session: &Session) -> Selection {
        let mut selection = self.selection.clone();
        selection.options.guard =
            RequeueGuard { confirmed: self.confirm.iter().cloned().collect(), registry: session.registry.clone() };
        selection
    }
}

impl Selection {
    pub(super) async fn run(&self, session: &mut Session, action: Action) -> CliResult {
        self.run_with(session, action, self.filter.0.clone()).await
    }

    /// Applies the action, and lets the filter select only dead letters.
    pub(super) async fn run_on_dead_letters(&self, session: &mut Session, action: Action) -> CliResult {
        let filter = self.filter.0.clone().for_dead_letters().map_err(CliError::usage)?;
        self.run_with(session, action, filter).await
    }

    async fn run_with(&self, session: &mut Session, action: Action, filter: TaskFilter) -> CliResult {
        let ids = self.ids(session).await?;
        if ids.is_empty() {
            return self.options.apply_to_matching(session, action, filter).await;
        }
        self.run_on_ids(session, action, &action.by_id(), &ids).await
    }

    /// Applies an action to tasks with these ids. `request` is the action with its options.
    async fn run_on_ids(
        &self,
        session: &mut Session,
        action: Action,
        request: &TaskAction,
        ids: &[TaskId],
    ) -> CliResult {
        let options = &self.options;
        if options.dry_run {
            let (mut selected, mut discarded) = (0, 0);
            for (id, outcome) in session.client.dry_run_on_ids(ids, request, &options.guard).await? {
                if outcome.is_applied() {
                    selected += 1;
                } else if matches!(outcome, ActionOutcome::Superseded { discarded: true, .. }) {
                    discarded += 1;
                } else if !options.json {
                    note_refusal(&id.to_string(), action, &outcome);
                }
            }
            return options.print_dry_run(session, action, selected, discarded);
        }

        if !matches!(action, Action::Requeue | Action::RunNow | Action::Change(_)) {
            options.confirmation.ask(&describe_ids(session, action, ids).await?)?;
        }
        let outcomes = session.client_with_actor().act_on_ids(ids, request, &options.guard, &options.reason).await?;
        options.print_outcomes(session, action, ids, &outcomes).await
    }

    /// Returns the selected ids, or none if the tasks are selected by a filter.
    async fn ids(&self, session: &Session) -> CliResult<Vec<TaskId>> {
        let filter = &self.filter.0;
        match &self.key {
            Some(key) => session.ids_by_key(key, &filter.queue, filter.task.as_deref()).await,
            None => Ok(self.ids.clone()),
        }
    }
}

impl ActionOptions {
    /// Shows what a bulk action would change, asks for confirmation, and applies it to those tasks.
    async fn apply_to_matching(&self, session: &mut Session, action: Action, filter: TaskFilter) -> CliResult {
        session.check_queues_exist(&filter.queue).await?;
        let mut tasks = session.client_with_actor().tasks_matching(filter);
        tasks.guard = self.guard.clone();
        let bulk = BulkAction::begin(tasks, action, None).await?;
        let preview = with_progress(bulk.tasks(), bulk.preview()).await?;
        if let Some(name) = bulk.tasks().filter().task.as_ref().filter(|_| preview.counts.is_empty() && !self.json) {
            session.warn_about_task(name).await?;
        }
        if self.dry_run {
            if !self.json {
                note_refusals(action, &preview.skipped);
            }
            return self.print_dry_run(session, action, preview.counts.values().sum(), preview.skipped.discarded);
        }
        if preview.counts.is_empty() && preview.skipped.discarded == 0 {
            let has_matches = preview.skipped != BulkReport::default();
            if !has_matches {
                note(if let Action::Change(_) = action {
                    "no matching tasks need this change"
                } else {
                    "no matching tasks"
                });
            }
            return if has_matches || self.json { self.print_report(session, action, preview.skipped) } else { Ok(()) };
        }

        self.confirmation.ask(&describe_preview(action, bulk.tasks().filter(), &preview))?;
        let report = with_progress(bulk.tasks(), bulk.run(&self.reason)).await?;
        self.print_report(session, action, report)
    }

    fn print_dry_run(&self, session: &mut Session, action: Action, selected: u64, discarded: u64) -> CliResult {
        #[derive(Serialize)]
        struct DryRun {
            selected: u64,
            #[serde(skip_serializing_if = "Option::is_none")]
            discarded: Option<u64>,
        }

        let discarded = (discarded > 0).then_some(discarded);
        if self.json {
            return session.out.json(&DryRun { selected, discarded });
        }
        let others = discarded.map(|letters| format!(", {letters} discarded (superseded by a later call)"));
        session.out.line(&format!("{selected} would be {}{}", action.past_participle(), others.unwrap_or_default()))
    }

    /// Prints the result of a bulk action. The exit code is 1 if a task was refused.
    fn print_report(&self, session: &mut Session, action: Action, report: BulkReport) -> CliResult {
        let has_refusals = !report.key_conflicts.is_empty() || !report.refused.is_empty();
        if self.json {
            session.out.json(&BulkReportView::from(report))?;
        } else {
            for conflict in &report.key_conflicts {
                note(&format!("{}: {}", conflict.id, ActionOutcome::KeyConflict(conflict.holder.clone())));
            }
            note_refusals(action, &report);
            if !self.quiet {
                session.out.line(&report.summary(action))?;
            }
        }
        if has_refusals { Err(CliError::silent(exit::FAILURE)) } else { Ok(()) }
    }

    /// Prints the outcome for each task. The exit code is 1 if the action did not apply to one. Cancelling a finished task
    /// counts as a success.
    async fn print_outcomes(
        &self,
        session: &mut Session,
        action: Action,
        ids: &[TaskId],
        outcomes: &[ActionOutcome],
    ) -> CliResult {
        let mut all_succeeded = true;
        for (id, outcome) in ids.iter().zip(outcomes) {
            let view = ActionView::new(id, action, outcome);
            let succeeded =
                outcome.is_applied() || action == Action::Cancel && matches!(outcome, ActionOutcome::InvalidStatus(_));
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

/// Explains why an action was not applied to `subject`, which names one or more tasks.
fn note_refusal(subject: &str, action: Action, outcome: &ActionOutcome) {
    let ActionOutcome::Unconfirmed(effects) = outcome else {
        return note(&format!("{subject}: {}", action.describe(outcome)));
    };
    note(&format!("{subject}: not requeued, because:"));
    effects.iter().for_each(|effect| note(&format!("  {effect}")));
    let confirmations = Vec::from_iter(effects.iter().map(Effect::confirmation)).join(",");
    note(&format!("  Check the history with `get ID`. If the requeue is still safe, add `--confirm {confirmations}`."));
}

/// Explains each distinct refusal of a bulk action once.
fn note_refusals(action: Action, report: &BulkReport) {
    let mut groups = BTreeMap::new();
    for refused in &report.refused {
        groups.entry(refused.outcome.to_string()).or_insert((refused, 0)).1 += 1;
    }
    for (first, tasks) in groups.into_values() {
        let others = if tasks > 1 { format!(" and {} more", tasks - 1) } else { String::new() };
        note_refusal(&format!("{}{others}", first.id), action, &first.outcome);
    }
}

/// Explains what a cancellation means for a workflow. Returns nothing for other tasks.
async fn workflow_hint(session: &Session, id: &TaskId, outcome: &ActionOutcome) -> &'static str {
    // An error of this read is not an error of the command.
    if *outcome == ActionOutcome::Requested
        && let Ok(Some(task)) = session.client.get(id).await
        && task.policy.workflow
    {
        "; a worker will cancel the workflow's steps and end it (without `--force`, it compensates first, or continues if a \
         running pivot succeeds)"
    } else {
        ""
    }
}

/// Describes tasks for a confirmation.
async fn describe_ids(session: &Session, action: Action, ids: &[TaskId]) -> CliResult<String> {
    let mut lines = vec![format!("{} will be {}:", count(ids.len() as u64, "task"), action.past_participle())];
    for id in ids {
        lines.push(match session.client.get(id).await? {
            Some(record) => format!("  {id}  {}  {}", record.task, record.status),
            None => format!("  {id}  (not found)"),
        });
    }
    Ok(lines.join("\n"))
}

/// Describes a bulk action for a confirmation: the number of tasks in each queue, and their most common errors.
fn describe_preview(action: Action, filter: &TaskFilter, preview: &Preview) -> String {
    let tasks = count(preview.counts.values().sum(), "task");
    let mut lines = vec![format!("{tasks} will be {} ({filter}):", action.past_participle())];
    for (queue, tasks) in &preview.counts {
        lines.push(format!("  {tasks:>6}  in {queue}"));
    }
    if preview.skipped.discarded > 0 {
        let letters = count(preview.skipped.discarded, "dead letter");
        lines.push(format!("{letters} will be discarded (superseded by a later call)."));
    }
    if !preview.errors.groups.is_empty() {
        lines.push("The most common errors:".to_owned());
    }
    for group in preview.errors.groups.iter().take(SHOWN_ERRORS) {
        let error = Failure::new(group.error_kind, &group.error_pattern);
        lines.push(format!("  {:>6}  {}  {error}", group.count, group.task));
    }
    lines.join("\n")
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
        let ids = self.selection.ids(session).await?;
        if ids.is_empty() {
            return Err(CliError::usage(
                "--force only applies to individual workflows: select them by id or with --key",
            ));
        }
        let request = TaskAction::Cancel { statuses: Vec::new(), force: true };
        self.selection.run_on_ids(session, Action::Cancel, &request, &ids).await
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

/// The finished tasks to run again.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Requeue {
    /// Replace the arguments with this JSON object; requires ids or --key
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

    /// Let a saga skip its failed compensations and final steps, or else its steps in doubt, once you have dealt with them by
    /// hand; requires ids or --key
    #[arg(long, conflicts_with_all = ["restart", "cancel", "dry_run"])]
    skip_failed: bool,

    #[command(flatten)]
    selection: RequeueSelection,
}

impl Requeue {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let selection = self.selection.guarded(session);
        if self.arguments.is_none() && !self.include_succeeded && !self.restart && !self.cancel && !self.skip_failed {
            return selection.run(session, Action::Requeue).await;
        }
        let ids = selection.ids(session).await?;
        if ids.is_empty() {
            return Err(CliError::usage(
                "--restart, --cancel, --skip-failed, --arguments and --include-succeeded only apply to individual tasks: \
                 select them by id or with --key",
            ));
        }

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
        let options = &selection.options;
        requeue.guard = options.guard.clone();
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
        let filter = TaskFilter {
            queue: vec![self.queue.clone()],
            status: if self.include_running { Status::UNFINISHED.to_vec() } else { Status::BACKLOG.to_vec() },
            task: self.task.clone(),
            ..TaskFilter::default()
        };
        self.options.apply_to_matching(session, Action::PurgeBacklog, filter).await
    }
}

impl From<BulkError> for CliError {
    fn from(error: BulkError) -> Self {
        match error {
            BulkError::Store(error) => error.into(),
            error => Self::usage(format!("{error} with --status")),
        }
    }
}

impl From<RequeueError> for CliError {
    fn from(error: RequeueError) -> Self {
        match error {
            RequeueError::Store(error) => error.into(),
            error => Self::usage(error),
        }
    }
}
