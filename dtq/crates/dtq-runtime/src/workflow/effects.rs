//! Lists what an operator must confirm before a task is requeued. For a workflow or a step, this reads the histories of its
//! children and its ancestors, and needs none of their functions.
//!
//! A requeue can contradict what has happened since the failure. For example, a charge fails, the workflow releases the
//! stock, and a requeue then charges again. The release is an [`Effect`], which the operator must confirm. A *conflict*
//! is a reason to refuse the requeue, because it would leave a saga half undone.
//!
//! `requeue.rs` decides which steps run again, and `saga.rs` explains cleanups and steps in doubt.

use std::collections::BTreeSet;
use std::mem::take;

use dtq_core::store::{HistoryCursor, RequeueMode, Store, StoreError};
use dtq_core::types::{Effect, EffectKind, Record, Status, TaskId};

use super::commands::Command;
use super::journal::{CommandTasks, Journal, Recorded};
use super::requeue::{Rewind, started_from};
use super::saga::Ending;

pub(crate) const NOTHING_TO_SKIP: &str =
    "it has no failed compensation or final step, and no step in doubt; requeue it without `--skip-failed`";

const PIVOT_WAS_HANDLED: &str = "it was cancelled after its function had given up on the pivot, which therefore cannot run again; \
                                 discard it if the pivot has had its effect, and otherwise undo it with `--skip-failed`";

/// What the histories say about a requeue.
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) effects: BTreeSet<Effect>,
    /// True if a child workflow that would be continued, or one of its steps, has not ended.
    pub(crate) has_unfinished_steps: bool,
    /// A failed task that owns the key of a step, and belongs to no requeued workflow. The step would fail with it again.
    pub(crate) failed_key_owner: Option<Record>,
    /// A workflow that would have to go forward, but has compensated.
    pub(crate) compensated: Option<TaskId>,
    /// Why the requeue would abandon or contradict the undoing of a saga, and the remedy.
    pub(crate) saga_conflict: Option<String>,
    /// True if the requeue continues with the cleanups of the workflow.
    pub(crate) continues_cleanups: bool,
    /// True if the workflow continues as new after them.
    pub(crate) has_next_round: bool,
    /// True if its function has returned a result, so that it succeeds after them.
    pub(crate) has_result: bool,
    pub(crate) has_passed_pivot: bool,
}

impl Survey {
    pub(crate) async fn read(store: &dyn Store, task: &Record, mode: RequeueMode) -> Result<Self, StoreError> {
        let mut reader = Reader { store, mode, survey: Self::default(), children: Vec::new(), keyed: BTreeSet::new() };
        let journal = reader.journal(task).await?;
        // Nothing that the function or an ancestor has done makes it wrong to finish the cleanups.
        let only_cleans_up = match mode {
            RequeueMode::SkipFailed => true,
            RequeueMode::Restart => false,
            RequeueMode::Continue | RequeueMode::Cancel => journal.has_cleanups_left(),
        };
        if only_cleans_up {
            reader.add_cleanups(&journal);
        } else {
            reader.add_workflow(task, &journal);
        }

        let mut seen = BTreeSet::from([task.id.clone()]);
        while let Some(child) = reader.children.pop() {
            if seen.insert(child.id.clone()) {
                reader.add_child(child).await?;
            }
        }
        reader.add_keyed(&seen).await?;
        let has_next_round = matches!(journal.saga.ending, Some(Ending::Continued(_)));
        // The next round does new work after the cleanups, which may contradict what an ancestor has done since.
        if !only_cleans_up || has_next_round {
            reader.add_ancestors(task).await?;
        }

        let saga_conflict = saga_conflict(store, &task.id, &journal, mode).await?.or(reader.survey.saga_conflict);
        let has_passed_pivot = journal.saga.has_passed_pivot;
        Ok(Self {
            saga_conflict,
            continues_cleanups: only_cleans_up,
            has_next_round,
            has_result: matches!(journal.saga.ending, Some(Ending::Succeeded(_))),
            has_passed_pivot,
            ..reader.survey
        })
    }
}

/// Returns [`Survey::saga_conflict`] as far as it follows from a workflow and its descendants.
async fn saga_conflict(
    store: &dyn Store,
    id: &TaskId,
    journal: &Journal,
    mode: RequeueMode,
) -> Result<Option<String>, StoreError> {
    match mode {
        RequeueMode::Continue => {
            if journal.has_cleanups_left() {
                return Ok(None);
            }
            if would_abandon_undoing(journal, mode) {
                return Ok(Some(not_undone(id, journal)));
            }
            if would_only_forget_cancellation(journal) {
                return Ok(Some(PIVOT_WAS_HANDLED.to_owned()));
            }
        }
        RequeueMode::Restart => {
            if would_abandon_undoing(journal, mode) {
                return Ok(Some(not_undone(id, journal)));
            }
        }
        RequeueMode::Cancel => {
            if journal.is_stopped_by_doubt() {
                return Ok(Some(not_undone(id, journal)));
            }
        }
        RequeueMode::SkipFailed => {
            if journal.failed_cleanups().next().is_some() {
                return Ok(None);
            }
            if !journal.is_stopped_by_doubt() {
                return Ok(Some(NOTHING_TO_SKIP.to_owned()));
            }
            if let Some(conflict) = requeued_step_in_doubt(store, journal).await? {
                return Ok(Some(conflict));
            }
        }
    }
    let descendant =
        find_descendant(store, journal, |child| child.is_some_and(|child| would_abandon_undoing(child, mode))).await?;
    let Some(Descendant { id, journal: Some(journal) }) = descendant else { return Ok(None) };
    Ok(Some(not_undone(&id, &journal)))
}

/// Returns true if a workflow has something left to undo that a requeue in this mode would pass over. For `Cancel` and
/// `SkipFailed`, this applies only to the descendants of the requeued workflow.
fn would_abandon_undoing(journal: &Journal, mode: RequeueMode) -> bool {
    match mode {
        RequeueMode::Continue => {
            !journal.can_resume() && (journal.has_compensations_left() || journal.is_stopped_by_doubt())
        }
        RequeueMode::Restart => journal.has_compensations_left() || journal.is_stopped_by_doubt(),
        RequeueMode::Cancel | RequeueMode::SkipFailed => {
            journal.unfinished_cleanups().next().is_some() || journal.has_steps_in_doubt()
        }
    }
}

/// Returns true if a cancelled workflow would go forward without asking its pivot in doubt again.
fn would_only_forget_cancellation(journal: &Journal) -> bool {
    matches!(journal.saga.ending, Some(Ending::Cancelled(_)))
        && journal.is_pivot_in_doubt()
        && !Rewind::new(journal).steps().any(|(step, _)| journal.saga.pivots.contains_key(&step.number))
}

/// Returns the task that has taken over the idempotency key of another one, or else that task itself.
async fn latest_with_key(store: &dyn Store, id: &TaskId) -> Result<Option<Record>, StoreError> {
    let task = store.get(id).await?;
    if let Some(Record { task: name, idempotency_key: Some(key), .. }) = &task
        && let Some(owner) = store.find_by_key(id.queue(), key).await?.idempotent.get(name)
    {
        return store.get(owner).await;
    }
    Ok(task)
}

/// Returns why the steps in doubt cannot be skipped, if one of them has run again by itself.
async fn requeued_step_in_doubt(store: &dyn Store, journal: &Journal) -> Result<Option<String>, StoreError> {
    for (step, error) in Vec::from_iter(journal.steps_in_doubt()) {
        let Some(id) = error.id else { continue };
        let Some(Record { id, status, .. }) = latest_with_key(store, &id).await? else { continue };
        if !status.is_terminal() {
            return Ok(Some(format!("its step {id} was requeued; wait until that has ended")));
        }
        let has_committed = status == Status::Succeeded
            || read_journal(store, &id).await?.is_some_and(|child| child.saga.has_passed_pivot);
        if has_committed && journal.saga.pivots.contains_key(&step.number) {
            return Ok(Some(format!(
                "its pivot {id} has since taken effect; requeue the workflow without `--skip-failed`"
            )));
        }
    }
    Ok(None)
}

fn not_undone(workflow: &TaskId, journal: &Journal) -> String {
    if journal.is_stopped_by_doubt() {
        format!("in workflow {workflow}, {}", journal.describe_doubts(workflow))
    } else {
        format!(
            "workflow {workflow} has not finished its compensations or final steps; first requeue that one with `--cancel`"
        )
    }
}

/// Returns true if a workflow, or a descendant that has not succeeded, has begun a compensation. A damaged history may hide one,
/// so it counts too.
pub(super) async fn has_compensated(store: &dyn Store, workflow: &TaskId) -> Result<bool, StoreError> {
    let Some(journal) = read_journal(store, workflow).await? else { return Ok(true) };
    if journal.saga.has_compensated() {
        return Ok(true);
    }
    let descendant =
        find_descendant(store, &journal, |child| child.is_none_or(|child| child.saga.has_compensated())).await?;
    Ok(descendant.is_some())
}

/// Returns `None` if the history is damaged.
async fn read_journal(store: &dyn Store, workflow: &TaskId) -> Result<Option<Journal>, StoreError> {
    Ok(Journal::new(store.history(workflow, &HistoryCursor::default()).await?).ok())
}

struct Descendant {
    id: TaskId,
    /// `None` if its history is damaged.
    journal: Option<Journal>,
}

/// Returns a descendant that has ended without success, and whose journal meets a condition.
async fn find_descendant(
    store: &dyn Store,
    root: &Journal,
    condition: impl Fn(Option<&Journal>) -> bool,
) -> Result<Option<Descendant>, StoreError> {
    let mut seen = BTreeSet::new();
    let mut unread = Vec::from_iter(unsuccessful_children(root));
    while let Some(id) = unread.pop() {
        let journal = read_journal(store, &id).await?;
        if condition(journal.as_ref()) {
            return Ok(Some(Descendant { id, journal }));
        }
        unread.extend(journal.iter().flat_map(unsuccessful_children).filter(|child| seen.insert(child.clone())));
    }
    Ok(None)
}

fn unsuccessful_children(journal: &Journal) -> impl Iterator<Item = TaskId> {
    let steps = journal.commands().filter(|step| step.calls_workflow);
    let ends = steps.filter_map(|step| journal.tasks.get(&step.number)).flat_map(|tasks| tasks.ends.values());
    ends.filter(|end| end.status.is_unsuccessful() && !end.shared).filter_map(|end| end.task.clone())
}

/// A task of a step that may be a workflow.
struct Child {
    id: TaskId,
    name: String,
    /// True if it is known to have started. A missing record then means that its effects are unknown.
    has_started: bool,
}

/// Walks the tree of workflows, and fills in a [`Survey`].
struct Reader<'a> {
    store: &'a dyn Store,
    mode: RequeueMode,
    survey: Survey,
    /// The children that are left to read.
    children: Vec<Child>,
    /// The unsuccessful tasks of the steps that have keys and run again.
    keyed: BTreeSet<TaskId>,
}

impl Reader<'_> {
    fn add(&mut self, kind: EffectKind, task: &str) {
        self.survey.effects.insert(Effect::new(kind, task));
    }

    /// Returns the journal of a task. It is empty if the task is not a workflow, or if its history is damaged.
    async fn journal(&mut self, task: &Record) -> Result<Journal, StoreError> {
        let history = self.store.history(&task.id, &HistoryCursor::default()).await?;
        let Ok(journal) = Journal::new(history) else {
            self.add(EffectKind::Unknown, &task.task);
            return Ok(Journal::default());
        };
        Ok(journal)
    }

    /// Adds the `on_failure` tasks that may have done the work of the cleanups that are left, and the cleanups that are
    /// child workflows.
    fn add_cleanups(&mut self, journal: &Journal) {
        journal.failure_tasks.iter().for_each(|task| self.add(EffectKind::Ran, &task.name));
        if self.mode == RequeueMode::SkipFailed {
            // This skips the failed cleanups, but the operator may have meant to skip the steps in doubt.
            if journal.has_steps_in_doubt() {
                journal.failed_cleanups().for_each(|(cleanup, _)| self.add(EffectKind::Abandoned, &cleanup.task));
            }
            return;
        }
        for step in journal.saga.runs() {
            let Some(tasks) = journal.tasks.get(&step.number).filter(|tasks| !tasks.has_succeeded()) else { continue };
            self.add_failure_task(step, tasks);
            self.add_children(step, tasks, |status| status != Status::Succeeded);
        }
    }

    /// Adds a task that the requeue continues or restarts.
    fn add_workflow(&mut self, workflow: &Record, journal: &Journal) {
        if self.mode == RequeueMode::Continue && journal.saga.has_compensated() {
            self.survey.compensated.get_or_insert_with(|| workflow.id.clone());
        }
        let rewind = Rewind::new(journal);
        let started = match self.mode {
            RequeueMode::Continue | RequeueMode::SkipFailed => rewind.started_since(),
            // A restart also repeats what followed the earlier failures, and a cancellation may compensate for them
            // again.
            RequeueMode::Restart | RequeueMode::Cancel => rewind.started_since_first_failure(),
        };
        self.add_started(journal, started.into_iter());
        // No history names the `on_failure` task of an ordinary task, or of a workflow that never started.
        let has_failed = matches!(workflow.status, Status::Failed | Status::DeadLettered | Status::Expired);
        if has_failed && let Some(handler) = &workflow.on_failure {
            self.add(EffectKind::Ran, &handler.task);
        }
        for (step, tasks) in rewind.steps() {
            self.add_failure_task(step, tasks);
            self.add_children(step, tasks, |status| status != Status::Succeeded);
            if step.has_key {
                let failed = tasks.ends.values().filter(|end| end.status != Status::Succeeded);
                self.keyed.extend(failed.filter_map(|end| end.task.clone()));
            }
        }
        if self.mode == RequeueMode::Restart {
            self.add_restart(workflow, journal);
        }
    }

    /// Adds what follows from the keys of the failed steps. `tree` has the workflows that are requeued.
    async fn add_keyed(&mut self, tree: &BTreeSet<TaskId>) -> Result<(), StoreError> {
        if self.mode == RequeueMode::Cancel {
            return Ok(());
        }
        for id in take(&mut self.keyed) {
            let Some(task) = self.store.get(&id).await? else { continue };
            if !task.is_shared || !task.status.is_unsuccessful() {
                continue;
            }
            if task.parent.as_ref().is_some_and(|parent| tree.contains(parent)) {
                self.add(EffectKind::Shared, &task.task);
            } else if let Some(key) = &task.idempotency_key
                && self.store.find_by_key(id.queue(), key).await?.idempotent.get(&task.task) == Some(&id)
            {
                self.survey.failed_key_owner = Some(task);
            }
        }
        Ok(())
    }

    /// Adds what a restart repeats, skips or forgets. Any task may be a refund, because the history does not show why the function
    /// called it.
    fn add_restart(&mut self, workflow: &Record, journal: &Journal) {
        // The histories of the earlier rounds are gone, so their effects cannot be listed.
        if journal.round > 0 {
            self.add(EffectKind::Unknown, &workflow.task);
        }
        for recorded in started_from(journal, 0).chain(journal.rewound.iter().map(|(_, recorded)| recorded)) {
            let Some(call) = recorded.command.invocation() else { continue };
            let Some(tasks) = journal.tasks.get(&recorded.number) else { continue };
            self.add_failure_task(recorded, tasks);
            let has_result =
                !recorded.command.is_step() || tasks.ends.values().any(|end| end.status == Status::Succeeded);
            // A task that still owns its key does not run again, unless its step has a compensation: such a step takes
            // over the key.
            let keeps_key = recorded.keeps_key && recorded.cleanup.is_none();
            self.add(if keeps_key && has_result { EffectKind::Skipped } else { EffectKind::Ran }, &call.task);
            self.add_children(recorded, tasks, |status| !keeps_key || status != Status::Succeeded);
        }
        // A cleanup that is a workflow would skip its own steps with keys.
        for step in journal.saga.runs() {
            let Some(tasks) = journal.tasks.get(&step.number) else { continue };
            self.add_children(step, tasks, |_| true);
        }
    }

    /// Adds the tasks of some commands, the workflow's cleanups and `on_failure` tasks, and what earlier requeues have left in effect.
    fn add_started<'j>(&mut self, journal: &'j Journal, commands: impl Iterator<Item = &'j Recorded>) {
        let mut started = Vec::from_iter(commands);
        // A cancellation continues the cleanups, so those that have run do not conflict with it.
        if self.mode != RequeueMode::Cancel {
            started.extend(journal.saga.runs());
        }
        started.extend(journal.rewound.iter().map(|(_, recorded)| recorded));
        for recorded in started {
            if let Some(call) = recorded.command.invocation() {
                self.add(EffectKind::Ran, &call.task);
            }
        }
        for task in &journal.failure_tasks {
            self.add(EffectKind::Ran, &task.name);
        }
    }

    fn add_failure_task(&mut self, step: &Recorded, tasks: &CommandTasks) {
        if tasks.failed_at.is_some()
            && let Some(name) = &step.on_failure
        {
            self.add(EffectKind::Ran, name);
        }
    }

    /// Notes the child workflows of a step as left to read: those that have ended with a selected status, and those
    /// from before an earlier requeue that no later task has replaced.
    fn add_children(&mut self, step: &Recorded, tasks: &CommandTasks, selects: impl Fn(Status) -> bool) {
        if !step.calls_workflow {
            return;
        }
        let Command::Step(call) = &step.command else { return };
        for part in 0..tasks.count {
            let end = tasks.ends.get(&part);
            if end.is_some_and(|end| !selects(end.status)) {
                continue;
            }
            if let Some(end) = end
                && let Some(id) = &end.task
            {
                let has_started = !matches!(end.status, Status::Cancelled | Status::Expired);
                self.children.push(Child { id: id.clone(), name: call.task.clone(), has_started });
            }
            let is_replaced = end.is_some_and(|end| end.task.is_some() && !end.shared);
            if !is_replaced && let Some(id) = tasks.previous.get(&part) {
                self.children.push(Child { id: id.clone(), name: call.task.clone(), has_started: false });
            }
        }
    }

    async fn add_child(&mut self, child: Child) -> Result<(), StoreError> {
        let Some(record) = self.store.get(&child.id).await? else {
            if child.has_started {
                self.add(EffectKind::Unknown, &child.name);
            }
            return Ok(());
        };
        let stays_finished = match self.mode {
            RequeueMode::Continue => record.status == Status::Succeeded,
            RequeueMode::Cancel => matches!(record.status, Status::Succeeded | Status::Cancelled),
            RequeueMode::Restart | RequeueMode::SkipFailed => false,
        };
        if stays_finished {
            return Ok(());
        }
        if !record.status.is_terminal() {
            self.add(EffectKind::Unknown, &child.name);
            return Ok(());
        }
        if !self.store.unfinished_steps(&child.id).await?.is_empty() {
            self.survey.has_unfinished_steps = true;
        }
        let journal = self.journal(&record).await?;
        self.add_workflow(&record, &journal);
        Ok(())
    }

    /// Adds what each ancestor has started since it gave up on the step that leads to this task.
    async fn add_ancestors(&mut self, task: &Record) -> Result<(), StoreError> {
        if task.is_shared {
            self.add(EffectKind::Shared, &task.task);
        }
        let mut seen = BTreeSet::new();
        let mut child = task.id.clone();
        let mut parent = task.parent.clone();
        while let Some(id) = parent {
            if !seen.insert(id.clone()) {
                break;
            }
            let Some(record) = self.store.get(&id).await? else {
                self.add(EffectKind::Unknown, Effect::PARENT);
                break;
            };
            let journal = self.journal(&record).await?;
            let found = step_of(&journal, &child);
            if found.is_none() || !record.status.is_terminal() {
                self.add(EffectKind::Unknown, &record.task);
            }
            if let Some((step, tasks)) = found {
                // Another caller may still need an ordinary step with a key.
                let belongs_to_workflow = tasks.is_forward_step && (step.command.role().is_some() || !step.has_key);
                if belongs_to_workflow && self.mode.goes_forward() && is_undone(&record, &journal) {
                    self.survey.saga_conflict = Some(format!(
                        "its workflow {id} has begun to undo its steps, so none of them runs again; to repeat them, restart that workflow"
                    ));
                }
                self.add_failure_task(step, tasks);
                self.add_started(&journal, started_from(&journal, given_up_at(&journal, step)));
            }
            child = record.id;
            parent = record.parent;
        }
        Ok(())
    }
}

/// Returns the step or the cleanup that has created a finished task.
fn step_of<'a>(journal: &'a Journal, task: &TaskId) -> Option<(&'a Recorded, &'a CommandTasks)> {
    for recorded in journal.commands().chain(journal.saga.runs()) {
        let Some(tasks) = journal.tasks.get(&recorded.number) else { continue };
        if tasks.ends.values().any(|end| !end.shared && end.task.as_ref() == Some(task)) {
            return Some((recorded, tasks));
        }
    }
    None
}

/// Returns true if a workflow has compensated, or is about to.
fn is_undone(workflow: &Record, journal: &Journal) -> bool {
    if journal.saga.has_compensated() {
        return true;
    }
    if workflow.status.is_terminal() {
        return false;
    }
    let is_cancelled_with_cleanups = journal.is_being_cancelled() && !journal.saga.cleanups.is_empty();
    journal.has_compensations_left() || is_cancelled_with_cleanups
}

/// Returns the index of the activation in which the function received a step's result or dropped its future. Returns
/// `usize::MAX`, which follows all activations, if it has done neither.
fn given_up_at(journal: &Journal, step: &Recorded) -> usize {
    journal
        .activations
        .iter()
        .position(|activation| activation.closed().any(|number| number == step.number))
        .unwrap_or(usize::MAX)
}
