//! Lists what an operator must confirm before a task is requeued. For a workflow or a step, this reads the histories of its
//! children and its ancestors, and needs none of their functions.

use std::collections::BTreeSet;
use std::mem::take;

use dtq_core::store::{HistoryCursor, RequeueMode, Store, StoreError};
use dtq_core::types::{Effect, EffectKind, Record, Status, TaskId};

use super::journal::{Journal, Recorded, Tasks};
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
    /// A failed task outside of the tree whose failure a step would share again.
    pub(crate) failed_holder: Option<Record>,
    /// A workflow that would have to go forward, but has compensated.
    pub(crate) compensated: Option<TaskId>,
    /// Why the requeue would abandon or contradict the undoing of a saga, and the remedy.
    pub(crate) saga_conflict: Option<String>,
    /// True if the requeue continues with the cleanups of the workflow.
    pub(crate) continues_cleanups: bool,
    /// True if the workflow continues as new after them.
    pub(crate) has_next_round: bool,
    pub(crate) has_passed_pivot: bool,
}

impl Survey {
    pub(crate) async fn read(store: &dyn Store, task: &Record, mode: RequeueMode) -> Result<Self, StoreError> {
        let mut reader = Reader { store, mode, survey: Self::default(), children: Vec::new(), keyed: BTreeSet::new() };
        let journal = reader.journal(task).await?;
        // Nothing that the function or an ancestor has done makes it wrong to finish the cleanups.
        let only_cleans_up =
            mode == RequeueMode::SkipFailed || mode != RequeueMode::Restart && journal.has_cleanups_left();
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
        if !only_cleans_up || has_next_round {
            reader.add_ancestors(task).await?;
        }

        let saga_conflict = saga_conflict(store, &task.id, &journal, mode).await?.or(reader.survey.saga_conflict);
        let has_passed_pivot = journal.saga.has_passed_pivot;
        Ok(Self {
            saga_conflict,
            continues_cleanups: only_cleans_up,
            has_next_round,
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
    let is_abandoned = |journal: &Journal| match mode {
        RequeueMode::Continue => {
            !journal.can_resume() && (journal.has_compensations_left() || journal.is_stopped_by_doubt())
        }
        RequeueMode::Restart => journal.has_compensations_left() || journal.is_stopped_by_doubt(),
        RequeueMode::Cancel | RequeueMode::SkipFailed => {
            journal.unfinished_cleanups().next().is_some() || journal.has_steps_in_doubt()
        }
    };
    match mode {
        RequeueMode::Continue if journal.has_cleanups_left() => return Ok(None),
        RequeueMode::Continue | RequeueMode::Restart if is_abandoned(journal) => {
            return Ok(Some(not_undone(id, journal)));
        }
        RequeueMode::Continue if would_only_forget_cancellation(journal) => {
            return Ok(Some(PIVOT_WAS_HANDLED.to_owned()));
        }
        RequeueMode::Cancel if journal.is_stopped_by_doubt() => return Ok(Some(not_undone(id, journal))),
        RequeueMode::SkipFailed if journal.failed_cleanups().next().is_some() => return Ok(None),
        RequeueMode::SkipFailed if !journal.is_stopped_by_doubt() => return Ok(Some(NOTHING_TO_SKIP.to_owned())),
        RequeueMode::SkipFailed => {
            if let Some(conflict) = requeued_step_in_doubt(store, journal).await? {
                return Ok(Some(conflict));
            }
        }
        _ => {}
    }
    find_in_descendants(store, journal, |id, child| Some(not_undone(id, child.filter(|child| is_abandoned(child))?)))
        .await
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
        && let Some(holder) = store.find_by_key(id.queue(), key).await?.idempotent.get(name)
    {
        return store.get(holder).await;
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
    let selects = |journal: Option<&Journal>| journal.is_none_or(|journal| journal.saga.has_compensated());
    Ok(selects(Some(&journal))
        || find_in_descendants(store, &journal, |_, child| selects(child).then_some(())).await?.is_some())
}

/// Returns `None` if the history is damaged.
async fn read_journal(store: &dyn Store, workflow: &TaskId) -> Result<Option<Journal>, StoreError> {
    Ok(Journal::new(store.history(workflow, &HistoryCursor::default()).await?).ok())
}

/// Searches the descendants that have ended without success, by their [journals](read_journal).
async fn find_in_descendants<T>(
    store: &dyn Store,
    root: &Journal,
    find: impl Fn(&TaskId, Option<&Journal>) -> Option<T>,
) -> Result<Option<T>, StoreError> {
    let mut seen = BTreeSet::new();
    let mut unread = Vec::from_iter(unsuccessful_children(root));
    while let Some(id) = unread.pop() {
        let journal = read_journal(store, &id).await?;
        if let Some(found) = find(&id, journal.as_ref()) {
            return Ok(Some(found));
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
    /// False if it may never have started. Its record is kept otherwise, unless it has succeeded or was purged.
    has_started: bool,
}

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
        Ok(Journal::new(history).inspect_err(|_| self.add(EffectKind::Unknown, &task.task)).unwrap_or_default())
    }

    /// Adds the `on_failure` tasks that may have done the work of the cleanups that are left, and the children among these.
    fn add_cleanups(&mut self, journal: &Journal) {
        journal.failure_tasks.iter().for_each(|task| self.add(EffectKind::Ran, &task.name));
        if self.mode == RequeueMode::SkipFailed {
            // The operator may have meant the steps in doubt.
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
            // These also go back behind earlier failures, or compensate for them again.
            RequeueMode::Restart | RequeueMode::Cancel => rewind.started_since_first_failure(),
        };
        self.add_started(journal, started.into_iter());
        // No history names the `on_failure` task of an ordinary task, or of a workflow that never started.
        let has_failed = matches!(workflow.status, Status::Failed | Status::DeadLettered | Status::Expired);
        if let Some(handler) = workflow.on_failure.as_ref().filter(|_| has_failed) {
            self.add(EffectKind::Ran, &handler.task);
        }
        for (step, tasks) in rewind.steps() {
            self.add_failure_task(step, tasks);
            self.add_children(step, tasks, |status| status != Status::Succeeded);
            let failed = tasks.ends.values().filter(|end| step.has_key && end.status != Status::Succeeded);
            self.keyed.extend(failed.filter_map(|end| end.task.clone()));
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
            let Some(task) = self.store.get(&id).await?.filter(|task| task.is_shared && task.status.is_unsuccessful())
            else {
                continue;
            };
            if task.parent.as_ref().is_some_and(|parent| tree.contains(parent)) {
                self.add(EffectKind::Shared, &task.task);
            } else if let Some(key) = &task.idempotency_key
                && self.store.find_by_key(id.queue(), key).await?.idempotent.get(&task.task) == Some(&id)
            {
                self.survey.failed_holder = Some(task);
            }
        }
        Ok(())
    }

    /// Adds what a restart repeats, skips or forgets. Any task may be a refund, because the history does not show why the function
    /// called it.
    fn add_restart(&mut self, workflow: &Record, journal: &Journal) {
        if journal.round > 0 {
            self.add(EffectKind::Unknown, &workflow.task);
        }
        for recorded in started_from(journal, 0).chain(journal.rewound.iter().map(|(_, recorded)| recorded)) {
            let Some((call, tasks)) = recorded.command.invocation().zip(journal.tasks.get(&recorded.number)) else {
                continue;
            };
            self.add_failure_task(recorded, tasks);
            let has_result =
                !recorded.command.is_step() || tasks.ends.values().any(|end| end.status == Status::Succeeded);
            // An undoable step takes its key over.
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
        let cleanups = journal.saga.runs().filter(|_| self.mode != RequeueMode::Cancel).collect::<Vec<_>>();
        let commands = commands.chain(cleanups).chain(journal.rewound.iter().map(|(_, recorded)| recorded));
        let names = commands.filter_map(|recorded| Some(&recorded.command.invocation()?.task));
        names
            .chain(journal.failure_tasks.iter().map(|task| &task.name))
            .for_each(|name| self.add(EffectKind::Ran, name));
    }

    fn add_failure_task(&mut self, step: &Recorded, tasks: &Tasks) {
        if let Some(name) = step.on_failure.as_ref().filter(|_| tasks.failed_at.is_some()) {
            self.add(EffectKind::Ran, name);
        }
    }

    /// Schedules the tasks of a step that have ended with a selected status, and those that an earlier requeue has not replaced.
    fn add_children(&mut self, step: &Recorded, tasks: &Tasks, selects: impl Fn(Status) -> bool) {
        let Some(call) = step.command.invocation().filter(|_| step.calls_workflow && step.command.is_step()) else {
            return;
        };
        for part in 0..tasks.count {
            let end = tasks.ends.get(&part);
            if end.is_some_and(|end| !selects(end.status)) {
                continue;
            }
            let has_started = end.is_some_and(|end| !matches!(end.status, Status::Cancelled | Status::Expired));
            let latest = end.and_then(|end| end.task.as_ref()).map(|id| (id, has_started));
            let previous = tasks.previous.get(&part).filter(|_| end.is_none_or(|end| end.shared || end.task.is_none()));
            for (id, has_started) in latest.into_iter().chain(previous.map(|id| (id, false))) {
                self.children.push(Child { id: id.clone(), name: call.task.clone(), has_started });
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
        match (self.mode, record.status) {
            // It does not run again.
            (RequeueMode::Continue | RequeueMode::Cancel, Status::Succeeded)
            | (RequeueMode::Cancel, Status::Cancelled) => {}
            (_, status) if !status.is_terminal() => self.add(EffectKind::Unknown, &child.name),
            _ => {
                self.survey.has_unfinished_steps |= !self.store.unfinished_steps(&child.id).await?.is_empty();
                let journal = self.journal(&record).await?;
                self.add_workflow(&record, &journal);
            }
        }
        Ok(())
    }

    /// Adds what each ancestor has started since it gave up on the step that leads to this task.
    async fn add_ancestors(&mut self, task: &Record) -> Result<(), StoreError> {
        if task.is_shared {
            self.add(EffectKind::Shared, &task.task);
        }
        let mut seen = BTreeSet::new();
        let (mut child, mut parent) = (task.id.clone(), task.parent.clone());
        while let Some(id) = parent.filter(|id| seen.insert(id.clone())) {
            let Some(record) = self.store.get(&id).await? else {
                self.add(EffectKind::Unknown, Effect::PARENT);
                break;
            };
            let journal = self.journal(&record).await?;
            let mut steps = journal
                .commands()
                .chain(journal.saga.runs())
                .filter_map(|recorded| Some((recorded, journal.tasks.get(&recorded.number)?)));
            let found = steps
                .find(|(_, tasks)| tasks.ends.values().any(|end| !end.shared && end.task.as_ref() == Some(&child)));
            if found.is_none() || !record.status.is_terminal() {
                self.add(EffectKind::Unknown, &record.task);
            }
            if let Some((step, tasks)) = found {
                // Another caller may still need an ordinary step with a key.
                let is_own = tasks.is_forward_step && (step.command.role().is_some() || !step.has_key);
                if is_own && self.mode.goes_forward() && is_undone(&record, &journal) {
                    self.survey.saga_conflict = Some(format!(
                        "its workflow {id} has begun to undo its steps, so none of them runs again; to repeat them, restart that workflow"
                    ));
                }
                self.add_failure_task(step, tasks);
                self.add_started(&journal, started_from(&journal, given_up_at(&journal, step)));
            }
            (child, parent) = (record.id, record.parent);
        }
        Ok(())
    }
}

/// Returns true if a workflow has compensated, or is about to.
fn is_undone(workflow: &Record, journal: &Journal) -> bool {
    let is_about_to =
        journal.has_compensations_left() || journal.is_being_cancelled() && !journal.saga.cleanups.is_empty();
    journal.saga.has_compensated() || is_about_to && !workflow.status.is_terminal()
}

/// Returns the position of the turn in which a step ended for the function.
fn given_up_at(journal: &Journal, step: &Recorded) -> usize {
    journal.turns.iter().position(|turn| turn.closed().any(|number| number == step.number)).unwrap_or(usize::MAX)
}
