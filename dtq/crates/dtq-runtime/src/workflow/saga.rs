//! What a workflow must undo or finish before it ends (Garcia-Molina and Salem, "Sagas", SIGMOD 1987).
//!
//! A *cleanup* is a compensation or a final step. The function declares cleanups, and never sees them run. Once it has
//! returned, or was cancelled and its steps have ended, the history records an [`Ending`]. This file derives the state
//! of the cleanups from the history alone, so any client can show it.
//!
//! A compensation waits for its own step, for the steps that the function started after receiving that step's result,
//! and for their cleanups. A cleanup without a step waits for all steps and all later cleanups.
//!
//! A *loser* is a step with a compensation that the function has gone on without. It is undone at once, however the
//! workflow ends. The function cannot repeat any of its calls, because the compensation could then undo both. Nor
//! can it keep an earlier step with one of those calls.
//!
//! A pivot, or a step whose compensation needs its result, can fail in a way that leaves its effect unknown, such as by
//! timing out. The workflow does not guess what became of a step that is in doubt like this: it becomes a dead letter,
//! and if the step is a pivot, it undoes nothing.

use std::collections::{BTreeMap, BTreeSet};

use dtq_core::store::CancelMode;
use dtq_core::types::{Status, TaskId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::command_tasks::result_of;
use super::commands::{Command, Role};
use super::entries::{Number, Received, Recorded};
use super::errors::StepError;
use super::journal::Journal;

/// How a workflow ends after its cleanups. Once it is recorded, the function is not activated again.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Ending {
    /// The function has returned this result.
    Succeeded(Option<Box<RawValue>>),
    /// It continues as new with these arguments.
    Continued(Box<RawValue>),
    /// The function has returned an error. A replay provides it, because its message may have to be redacted.
    Failed,
    /// The worker has ended it for this reason, such as an invalid call.
    Aborted(String),
    /// It was cancelled for this reason.
    Cancelled(String),
}

/// The cleanups and the pivots of a workflow.
#[derive(Debug, Clone, Default)]
pub(super) struct Saga {
    /// By the number of the command that has declared each.
    pub(super) cleanups: BTreeMap<Number, Cleanup>,
    pub(super) pivots: BTreeMap<Number, Recorded>,
    pub(super) losers: BTreeSet<Number>,
    pub(super) has_passed_pivot: bool,
    pub(super) ending: Option<Ending>,
    /// True if a requeue has continued the cleanups.
    pub(super) was_requeued: bool,
    /// True if an operator has said that the steps in doubt have left no effect.
    pub(super) has_skipped_doubts: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Cleanup {
    /// The name of its task.
    pub(super) task: String,
    /// The step that it undoes, or its own command.
    pub(super) declared_by: Recorded,
    pub(super) declared_at: Timestamp,
    /// The commands from this number on were issued after the function had received the step's result. `None` until
    /// then.
    pub(super) first_dependant: Option<Number>,
    /// Set once it has begun.
    pub(super) run: Option<CleanupRun>,
    /// Why its call is invalid. A requeue clears this, because another version may build a valid one.
    pub(super) defect: Option<String>,
    /// True if it has failed, and an operator has said that it is no longer needed.
    pub(super) is_skipped: bool,
}

#[derive(Debug, Clone)]
pub(super) struct CleanupRun {
    pub(super) started_at: Timestamp,
    /// The step that performs the cleanup.
    pub(super) step: Recorded,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CleanupState {
    /// There is nothing to undo, or the workflow keeps what it has done.
    NotNeeded,
    Pending,
    Running,
    Succeeded,
    Failed(StepError),
    Skipped,
}

/// What keeps a cleanup from beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The function is still going forward.
    Function,
    /// The step with this number is running, or is a pivot in doubt.
    Step(Number),
    /// The cleanup that this command has declared has not succeeded.
    Cleanup(Number),
}

impl Cleanup {
    pub(super) fn is_final(&self) -> bool {
        matches!(self.declared_by.command, Command::Finally(_))
    }

    /// Returns the name of the step that it undoes.
    pub(super) fn undoes(&self) -> Option<&str> {
        Some(self.declared_by.command.invocation()?.name())
    }

    /// Returns true if it has a step, or an operator has done its work.
    pub(super) fn has_begun(&self) -> bool {
        self.run.is_some() || self.is_skipped
    }

    fn needs_result(&self) -> bool {
        self.declared_by.command.role() == Some(Role::UndoneIfSucceeded)
    }

    /// Returns true if its step is not cancelled once it has started. A child workflow is, because it undoes itself.
    fn awaits_result(&self) -> bool {
        self.needs_result() && !self.declared_by.calls_workflow
    }

    /// Formats `the compensation refund`.
    pub(super) fn describe(&self) -> String {
        format!("the {} {}", self.kind(), self.task)
    }

    pub(super) fn kind(&self) -> &'static str {
        if self.is_final() { "final step" } else { "compensation" }
    }
}

impl Saga {
    /// Notes the cleanup or the pivot that a command declares.
    pub(super) fn add(&mut self, recorded: &Recorded, declared_at: Timestamp) {
        if recorded.command.role() == Some(Role::Pivot) {
            self.pivots.insert(recorded.number, recorded.clone());
        }
        if let Some(task) = recorded.cleanup.clone() {
            let cleanup = Cleanup {
                task,
                declared_by: recorded.clone(),
                declared_at,
                first_dependant: if recorded.command.is_step() { None } else { Some(recorded.number) },
                run: None,
                defect: None,
                is_skipped: false,
            };
            self.cleanups.insert(recorded.number, cleanup);
        }
    }

    pub(super) fn set_defect(&mut self, declared_by: Number, reason: String) {
        self.cleanups.entry(declared_by).and_modify(|cleanup| cleanup.defect = Some(reason));
    }

    /// Returns true if the outcome of a step still matters after the function has received or dropped it.
    pub(super) fn needs_outcome(&self, step: Number) -> bool {
        self.cleanups.contains_key(&step) || self.pivots.contains_key(&step)
    }

    /// Notes that the function has received a result, and will give its next command this number.
    pub(super) fn note_result(&mut self, received: Option<Received>, next_number: Number) {
        if let Some(cleanup) = received.and_then(|received| self.cleanups.get_mut(&received.command)) {
            cleanup.first_dependant = Some(next_number);
        }
    }

    pub(super) fn undoes_loser(&self, cleanup: &Cleanup) -> bool {
        self.losers.contains(&cleanup.declared_by.number)
    }

    /// Returns true if the function has returned a result or continues as new, and that is recorded as its ending.
    fn has_succeeded(&self) -> bool {
        matches!(self.ending, Some(Ending::Succeeded(_) | Ending::Continued(_)))
    }

    /// Returns true once a compensation has begun, or an operator has done its work. The workflow then never goes
    /// forward again. Losers do not count.
    pub(super) fn has_compensated(&self) -> bool {
        if self.has_passed_pivot || self.has_succeeded() {
            return false;
        }
        let mut compensations =
            self.cleanups.values().filter(|cleanup| !cleanup.is_final() && !self.undoes_loser(cleanup));
        self.has_skipped_doubts || compensations.any(Cleanup::has_begun)
    }
}

impl Journal {
    /// Returns true if a cancellation keeps the function from starting tasks, and the ending is not recorded yet.
    pub(super) fn is_being_cancelled(&self) -> bool {
        self.cancellation.is_some() && !self.saga.has_passed_pivot && self.saga.ending.is_none()
    }

    /// Returns true if it is certain that the workflow fails or is cancelled without passing a pivot.
    pub(super) fn is_surely_undone(&self) -> bool {
        self.is_undone_unless_pivot_succeeds() && self.running_pivots().is_empty()
    }

    pub(super) fn is_undone_unless_pivot_succeeds(&self) -> bool {
        (self.is_being_cancelled() || self.saga.ending.is_some()) && !self.keeps_steps()
    }

    /// Returns true if the workflow is cancelled or aborted, so that no call of the function starts any more.
    pub(super) fn is_interrupted(&self) -> bool {
        self.is_being_cancelled() || matches!(self.saga.ending, Some(Ending::Cancelled(_) | Ending::Aborted(_)))
    }

    /// Returns true if the workflow may have to record an [`Ending`], instead of ending at once.
    pub(super) fn needs_ending(&self) -> bool {
        !self.saga.cleanups.is_empty() || self.is_pivot_in_doubt() || !self.running_steps().is_empty()
    }

    /// Returns the store's numbers of the unfinished steps, including dropped ones, but without cleanups.
    pub(super) fn running_steps(&self) -> BTreeSet<Number> {
        self.tasks.values().filter(|tasks| tasks.is_running_step()).map(|tasks| tasks.store_number).collect()
    }

    /// Returns the store's numbers of the unfinished pivots.
    pub(super) fn running_pivots(&self) -> BTreeSet<Number> {
        let pivots = self.saga.pivots.keys().filter_map(|number| self.tasks.get(number));
        pivots.filter(|tasks| tasks.is_running()).map(|tasks| tasks.store_number).collect()
    }

    /// Returns the store's numbers of the steps that the end of the workflow cancels. A cancellation spares the other
    /// steps until the pivots have ended, because it may prove to be too late.
    pub(super) fn steps_to_cancel(&self) -> BTreeSet<Number> {
        if self.is_being_cancelled() {
            let pivots = self.running_pivots();
            match pivots.len() {
                0 => self.running_steps(),
                1 => pivots,
                // If one of them succeeds, the function needs the others.
                _ => BTreeSet::new(),
            }
        } else if self.saga.ending.is_some() {
            self.running_steps()
        } else {
            BTreeSet::new()
        }
    }

    /// Returns the unfinished steps whose results the compensations need, by the store's numbers.
    pub(super) fn awaited_results(&self) -> BTreeMap<Number, &Cleanup> {
        let mut awaited = BTreeMap::new();
        for (number, cleanup) in &self.saga.cleanups {
            let Some(tasks) = self.tasks.get(number) else { continue };
            let is_undone = self.is_undone_unless_pivot_succeeds() || self.saga.undoes_loser(cleanup);
            if is_undone && cleanup.awaits_result() && tasks.is_running() {
                awaited.insert(tasks.store_number, cleanup);
            }
        }
        awaited
    }

    /// Returns the store's numbers of the steps whose results a compensation would need.
    pub(super) fn needed_results(&self) -> BTreeSet<Number> {
        let cleanups = self.saga.cleanups.iter().filter(|(_, cleanup)| cleanup.awaits_result());
        cleanups.filter_map(|(number, _)| Some(self.tasks.get(number)?.store_number)).collect()
    }

    /// Groups the store's numbers of steps by how they are cancelled.
    pub(super) fn by_cancel_mode(&self, steps: BTreeSet<Number>) -> Vec<(CancelMode, Vec<Number>)> {
        let awaited = self.awaited_results();
        let (needed, others) = steps.into_iter().partition::<Vec<_>, _>(|step| awaited.contains_key(step));
        let mut groups = vec![(CancelMode::UnlessStarted, needed), (CancelMode::Normal, others)];
        groups.retain(|(_, steps)| !steps.is_empty());
        groups
    }

    /// Returns true if only losers are undone, because the workflow has succeeded or passed its pivot.
    fn keeps_steps(&self) -> bool {
        // Without a final step or a loser, a success records no ending.
        let has_succeeded = self.saga.has_succeeded() || (self.saga.ending.is_none() && self.has_concluded);
        has_succeeded || self.saga.has_passed_pivot
    }

    fn keeps(&self, step: &Recorded) -> bool {
        self.keeps_steps() && !self.saga.losers.contains(&step.number)
    }

    /// Returns the step and the error of each task that is in doubt, beginning with the pivots.
    pub(super) fn steps_in_doubt(&self) -> impl Iterator<Item = (&Recorded, StepError)> {
        let undoable = self.saga.cleanups.values().filter(|cleanup| cleanup.needs_result());
        self.in_doubt_among(self.saga.pivots.values().chain(undoable.map(|cleanup| &cleanup.declared_by)))
    }

    fn in_doubt_among<'a>(
        &'a self,
        steps: impl Iterator<Item = &'a Recorded>,
    ) -> impl Iterator<Item = (&'a Recorded, StepError)> {
        let steps = steps.filter(|step| !self.saga.has_skipped_doubts && !self.keeps(step));
        let steps = steps.filter_map(|step| Some((step, self.tasks.get(&step.number)?)));
        steps.flat_map(|(step, tasks)| {
            tasks.in_doubt().filter_map(move |(_, end)| {
                let name = step.command.invocation()?.name();
                let error = result_of(name, end).err()?;
                Some((step, error))
            })
        })
    }

    pub(super) fn has_steps_in_doubt(&self) -> bool {
        self.steps_in_doubt().next().is_some()
    }

    pub(super) fn is_pivot_in_doubt(&self) -> bool {
        self.in_doubt_among(self.saga.pivots.values()).next().is_some()
    }

    /// Returns the parts of a step that its compensation undoes. A cleanup without a step has a single call, part 0.
    pub(super) fn parts_to_undo(&self, cleanup: &Cleanup) -> Vec<u32> {
        let step = &cleanup.declared_by;
        let Some(tasks) = self.tasks.get(&step.number) else { return vec![0] };
        let applies = |part: &u32| match step.command.role() {
            Some(Role::UndoneIfSucceeded) => tasks.ends.get(part).is_some_and(|end| end.status == Status::Succeeded),
            _ => tasks.may_have_started(*part),
        };
        (0..tasks.count).filter(applies).collect()
    }

    fn state_of(&self, cleanup: &Cleanup) -> CleanupState {
        if cleanup.is_skipped {
            return CleanupState::Skipped;
        }
        if let Some(message) = cleanup.defect.clone() {
            return CleanupState::Failed(StepError {
                task: cleanup.task.clone(),
                id: None,
                status: Status::Failed,
                message,
            });
        }
        if let Some(CleanupRun { step, .. }) = &cleanup.run {
            let tasks = self.tasks.get(&step.number);
            let Some(tasks) = tasks.filter(|tasks| tasks.is_complete()) else {
                // After a requeue, a cleanup that has failed waits for its turn again.
                let is_enqueued = tasks.is_some_and(|tasks| tasks.enqueued > 0);
                return if is_enqueued { CleanupState::Running } else { CleanupState::Pending };
            };
            let error = tasks.results(&cleanup.task).find_map(Result::err);
            return error.map_or(CleanupState::Succeeded, CleanupState::Failed);
        }
        if cleanup.is_final() {
            return CleanupState::Pending;
        }
        let has_work_to_undo = !self.keeps(&cleanup.declared_by) && !self.parts_to_undo(cleanup).is_empty();
        if has_work_to_undo { CleanupState::Pending } else { CleanupState::NotNeeded }
    }

    /// Returns the cleanups, the latest first.
    pub(super) fn cleanups(&self) -> impl Iterator<Item = (&Cleanup, CleanupState)> {
        self.saga.cleanups.values().rev().map(|cleanup| (cleanup, self.state_of(cleanup)))
    }

    /// Returns the cleanups that apply and have not succeeded.
    pub(super) fn unfinished_cleanups(&self) -> impl Iterator<Item = (&Cleanup, CleanupState)> {
        self.cleanups().filter(|(_, state)| {
            matches!(state, CleanupState::Pending | CleanupState::Running | CleanupState::Failed(_))
        })
    }

    pub(super) fn failed_cleanups(&self) -> impl Iterator<Item = (&Cleanup, StepError)> {
        self.cleanups().filter_map(|(cleanup, state)| match state {
            CleanupState::Failed(error) => Some((cleanup, error)),
            _ => None,
        })
    }

    /// Returns the pending and the running cleanups, the latest first, each with what it waits for.
    pub(super) fn cleanup_plan(&self) -> Vec<(&Cleanup, Option<Obstacle>)> {
        let mut planner = Planner::new(self);
        let mut plan = Vec::new();
        for (cleanup, state) in self.unfinished_cleanups() {
            match state {
                CleanupState::Failed(_) => planner.add_failed(cleanup),
                CleanupState::Running => plan.push((cleanup, planner.add_active(cleanup, None))),
                _ => plan.push((cleanup, planner.add_pending(cleanup))),
            }
        }
        plan
    }

    /// Returns true if its ending is recorded, or a cancellation has begun to undo it.
    fn has_begun_to_end(&self) -> bool {
        self.saga.ending.is_some() || self.saga.has_compensated()
    }

    /// Returns true if the workflow has begun to end, and a requeue continues with its cleanups.
    pub(super) fn has_cleanups_left(&self) -> bool {
        let may_compensate = !self.is_pivot_in_doubt();
        let may_run = |cleanup: &Cleanup| may_compensate || cleanup.is_final() || self.saga.undoes_loser(cleanup);
        self.has_begun_to_end() && self.unfinished_cleanups().any(|(cleanup, _)| may_run(cleanup))
    }

    /// Returns true if only its steps in doubt keep the workflow from ending.
    pub(super) fn is_stopped_by_doubt(&self) -> bool {
        self.has_begun_to_end() && self.has_steps_in_doubt() && !self.has_cleanups_left()
    }

    /// Returns true if a requeue runs the failed steps again. A cancelled or successful workflow with steps in doubt
    /// must finish its ending instead, unless one of these steps is a pivot.
    pub(super) fn can_resume(&self) -> bool {
        let is_decided = matches!(self.saga.ending, Some(Ending::Cancelled(_))) || self.saga.has_succeeded();
        let must_finish_ending = is_decided && self.has_steps_in_doubt() && !self.is_pivot_in_doubt();
        !self.has_cleanups_left() && !self.saga.has_compensated() && !must_finish_ending
    }

    /// Returns true if the workflow has begun to end, was not stopped by force, and has a failed or pending
    /// compensation.
    pub(super) fn has_compensations_left(&self) -> bool {
        self.has_begun_to_end()
            && self.cancellation.as_ref().is_none_or(|request| !request.force)
            && self.unfinished_cleanups().any(|(cleanup, _)| !cleanup.is_final())
    }

    /// Returns the error of a workflow that cannot finish its cleanups.
    pub(super) fn describe_unfinished_cleanups(&self, cause: &str) -> String {
        let unfinished = self.unfinished_cleanups().map(|(cleanup, _)| match cleanup.undoes() {
            Some(step) => format!("undo `{step}` with `{}`", cleanup.task),
            None => format!("run `{}`", cleanup.task),
        });
        let doubts = if self.has_steps_in_doubt() { format!(", and {}", self.list_doubts()) } else { String::new() };
        // The cause comes last, because a long message is truncated.
        format!(
            "it still has to {}{doubts}; requeue it to continue once this is fixed: {cause}",
            list(unfinished.collect())
        )
    }

    /// Returns what an operator can do about a workflow that is [stopped by doubt](Self::is_stopped_by_doubt).
    pub(super) fn describe_doubts(&self, id: &TaskId) -> String {
        let doubts = self.list_doubts();
        let retry = if self.cancellation.is_some() { "tries again despite the cancellation" } else { "tries again" };
        if self.is_pivot_in_doubt() {
            return format!(
                "{doubts}, so nothing was undone; `requeue {id}` {retry}, and with `--skip-failed` it undoes the \
                 workflow, if you are sure that no such effect is left"
            );
        }
        let or_retry = if self.can_resume() { format!(" (without that option, it {retry})") } else { String::new() };
        format!(
            "{doubts}, but left no result to undo; undo any effect by hand, then run \
             `requeue {id} --skip-failed`{or_retry}"
        )
    }

    fn list_doubts(&self) -> String {
        let describe = |(_, StepError { task, id, .. })| {
            format!("`{task}`{}", id.map(|id| format!(" ({id})")).unwrap_or_default())
        };
        format!("{} may have had an effect", list(self.steps_in_doubt().map(describe).collect()))
    }
}

/// Finds out what each cleanup waits for. It visits the latest first, because a cleanup waits only for later ones.
///
/// Final steps do not wait for a compensation that cannot finish: one that has failed, or that is stuck behind a failed
/// one or behind a pivot with an unknown outcome.
struct Planner<'a> {
    journal: &'a Journal,
    running_steps: BTreeSet<Number>,
    running_pivot: Option<Number>,
    pivot_in_doubt: Option<Number>,
    /// The latest of the visited cleanups that is stuck.
    last_stuck: Option<Number>,
    /// The latest of the visited cleanups that is running, or will run.
    last_active: Option<Number>,
}

impl<'a> Planner<'a> {
    fn new(journal: &'a Journal) -> Self {
        let running = journal.tasks.iter().filter(|(_, tasks)| tasks.is_running_step());
        let running_steps: BTreeSet<_> = running.map(|(&number, _)| number).collect();
        let pivots = &journal.saga.pivots;
        Self {
            journal,
            running_pivot: pivots.keys().copied().find(|pivot| running_steps.contains(pivot)),
            running_steps,
            pivot_in_doubt: journal.in_doubt_among(pivots.values()).next().map(|(pivot, _)| pivot.number),
            last_stuck: None,
            last_active: None,
        }
    }

    fn add_failed(&mut self, cleanup: &Cleanup) {
        if !cleanup.is_final() {
            self.last_stuck.get_or_insert(cleanup.declared_by.number);
        }
    }

    /// Returns what a pending cleanup waits for.
    fn add_pending(&mut self, cleanup: &Cleanup) -> Option<Obstacle> {
        let own_step = self.running_steps.get(&cleanup.declared_by.number).copied();
        if self.journal.saga.undoes_loser(cleanup) {
            return self.add_active(cleanup, own_step.map(Obstacle::Step));
        }
        if self.journal.saga.ending.is_none() && !self.journal.is_undone_unless_pivot_succeeds() {
            return self.add_active(cleanup, Some(Obstacle::Function));
        }

        let is_dependant = |command: &Number| cleanup.first_dependant.is_some_and(|first| *command >= first);
        let stuck_cleanup = self.last_stuck.filter(is_dependant).map(Obstacle::Cleanup);
        let stuck_behind = self.pivot_in_doubt.map(Obstacle::Step).or(stuck_cleanup);
        if stuck_behind.is_some() && !cleanup.is_final() {
            self.last_stuck.get_or_insert(cleanup.declared_by.number);
            return stuck_behind;
        }

        let waits_for_all_steps = cleanup.undoes().is_none();
        let other_step = self.running_steps.last().copied().filter(|step| waits_for_all_steps || is_dependant(step));
        let step = self.running_pivot.or(own_step).or(other_step).map(Obstacle::Step);
        self.add_active(cleanup, step.or(self.last_active.filter(is_dependant).map(Obstacle::Cleanup)))
    }

    fn add_active(&mut self, cleanup: &Cleanup, obstacle: Option<Obstacle>) -> Option<Obstacle> {
        self.last_active.get_or_insert(cleanup.declared_by.number);
        obstacle
    }
}

pub(super) fn list(items: Vec<String>) -> String {
    const SHOWN: usize = 5;
    if items.len() <= SHOWN {
        return items.join(", ");
    }
    format!("{}, and {} more", items[..SHOWN].join(", "), items.len() - SHOWN)
}
