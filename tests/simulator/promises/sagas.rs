//! A saga undoes exactly what it has done, after what depends on it, and never after its pivot.
//!
//! What applies follows from the declarations of the function and the events of its tasks. No check reads a history.

use std::collections::BTreeSet;
use std::ops::Range;

use dtq::types::event::EventKind;
use dtq::types::{TaskId, Timestamp};

use super::cancellation::drops_itself;
use super::workflows::has_same_paths;
use super::{Promise, Violation};
use crate::ledger::{CallEntry, Cancellation, Event, Label, Ledger, Origin, Reply, Role, StepResult, TaskEntry, Tick};
use crate::program::{Run, function_named};
use crate::scenario::TaskOption;

/// How the error of a workflow with unfinished cleanups begins, and how it names a failed cleanup as the cause.
pub(super) const CLEANUPS_LEFT: &str = "it still has to ";
const CLEANUP_FAILED: &str = "once this is fixed: step ";
/// How it names a step in doubt, and how it says that this is a pivot.
const IN_DOUBT: &str = "may have had an effect";
const PIVOT_IN_DOUBT: &str = "so nothing was undone";
/// How it refuses the options of any call, and those that only a cleanup cannot have.
const INVALID_CALL: [&str; 2] = [" is invalid: ", " cannot be a compensation or a final step"];

pub(super) fn check(run: &Run, ledger: &Ledger) -> Vec<Violation> {
    if !has_same_paths(run, ledger) {
        return Vec::new();
    }
    let workflows: BTreeSet<_> = ledger.calls.values().filter_map(|call| call.origin.workflow()).collect();
    workflows.into_iter().flat_map(|id| Saga::all(ledger, id)).flat_map(|saga| saga.violations()).collect()
}

/// A workflow from its start or a restart until the next restart.
struct Saga<'a> {
    ledger: &'a Ledger,
    id: &'a TaskId,
    workflow: &'a TaskEntry,
    period: Range<Tick>,
    members: Vec<Member<'a>>,
}

/// A task that a saga has created.
struct Member<'a> {
    id: &'a TaskId,
    label: &'a str,
    call: &'a CallEntry,
    task: &'a TaskEntry,
    enqueued: &'a Event,
}

impl<'a> Member<'a> {
    fn new(ledger: &'a Ledger, id: &'a TaskId) -> Option<Self> {
        let task = &ledger.tasks[id];
        Some(Self { id, label: task.label.as_ref()?, call: ledger.call_of(id)?, task, enqueued: task.events.first()? })
    }

    /// Returns its events before any requeue. The workflow may never learn of later ones.
    fn first_life(&self) -> impl Iterator<Item = &'a Event> {
        self.task.events.iter().take_while(|event| event.kind != EventKind::Requeued)
    }

    fn had_before(&self, kind: EventKind, other: &Event) -> bool {
        self.first_life().any(|event| event.kind == kind && event.precedes(other))
    }

    fn may_have_had_before(&self, kind: EventKind, other: &Event) -> bool {
        self.task.events.iter().any(|event| event.kind == kind && !other.precedes(event))
    }

    /// Returns true if a worker has claimed it by a deadline. That is a start, even if the worker stops at once.
    fn may_have_started_by(&self, deadline: Timestamp) -> bool {
        self.first_life().any(|event| event.kind == EventKind::Started && event.at <= deadline)
    }

    /// Returns true if the function made its call after it had received the result of a step.
    fn follows(&self, step: &str) -> bool {
        self.task.received.iter().any(|received| step.split('#').next() == Some(received))
    }

    fn ends_after(&self, event: &Event) -> bool {
        self.task.ends().next().is_none_or(|end| event.precedes(end))
    }
}

/// The checks. Each describes the first violation of its promise.
impl Saga<'_> {
    fn violations(&self) -> Vec<Violation> {
        let mut found = vec![
            (Promise::OnlyWhatWasDoneIsUndone, self.needless_compensation()),
            (Promise::CompensatedWorkflowsNeverResume, self.resumption()),
            (Promise::OnlyForceStopsACleanup, self.stopped_cleanup()),
        ];
        if !self.may_be_revived() {
            found.extend([
                (Promise::CleanupsRun, self.ends().find_map(|end| self.missing_cleanup(end))),
                (Promise::CleanupsRunInReverse, self.early_cleanup()),
                (Promise::BranchesAreUndoneIndependently, self.late_compensation()),
                (Promise::NothingIsUndoneAfterAPivot, self.compensation_after_pivot()),
                (Promise::NobodyGivesUpAfterAPivot, self.silent_end_after_pivot()),
                (Promise::DeadlinesHold, self.call_after_deadline().or_else(|| self.start_after_deadline())),
                (Promise::SagasDoNotGuess, self.unanswered_steps().find_map(|step| self.guess_about(step))),
                (Promise::SkippedCompensationsStaySkipped, self.repeated_skip()),
                (Promise::CancellationsDoWhatTheySay, self.wrong_answer()),
            ]);
        }
        found.into_iter().filter_map(|(promise, detail)| Some(Violation { promise, detail: detail? })).collect()
    }

    fn missing_cleanup(&self, end: &Event) -> Option<String> {
        let report = self.report_of(end)?;
        let admits_rest = end.kind == EventKind::DeadLettered && report.starts_with(CLEANUPS_LEFT);
        let round = self.round_at(end.seen);
        let is_held_back = report.contains(PIVOT_IN_DOUBT) && self.may_doubt_pivot(round, end);
        // A loser in doubt keeps a workflow from succeeding until an operator has decided, but does not undo it.
        let is_about_to_succeed = self.workflow.has_returned
            && report.contains(IN_DOUBT)
            && self.workflow.cancellations.is_empty()
            && self.calls().any(|(_, call)| call.may_have_lost);
        let is_undone = end.kind != EventKind::Succeeded
            && !is_held_back
            && !is_about_to_succeed
            && !self.may_have_passed_pivot(round, end.seen);

        let is_missing = |(label, call): &(&Label, &CallEntry)| {
            let is_due = match &call.role {
                Role::Final => !admits_rest || report.contains(CLEANUP_FAILED),
                Role::Undoes(step, _) if end.kind == EventKind::Succeeded => {
                    report.split_whitespace().any(|word| word.strip_prefix("lost:") == Some(step))
                }
                role => role.is_compensation() && is_undone && round_of(label) == round && !admits_rest,
            };
            let cause = self.cause_of(label, &call.role, end);
            if call.is_invalid && self.accounts_for_invalid_cleanup(&call.role, cause, end) {
                return false;
            }
            let applies = cause.is_some() || report.split_whitespace().any(|word| word == *label);
            let has_run = self.members_of(label).any(|cleanup| {
                cause.is_none_or(|cause| cleanup.task.ends().any(|done| !done.precedes(cause)))
                    && (admits_rest
                        || self.is_skipped(cleanup, end)
                        || cleanup.may_have_had_before(EventKind::Succeeded, end))
            });
            is_due && applies && !has_run && !may_share(self.ledger, call) && !self.may_be_unseen(call)
        };
        let (label, _) = self.calls().find(is_missing)?;
        Some(format!("{} ended with {:?}, but without {label}", self.id, end.kind))
    }

    /// Returns true if an invalid cleanup, which never gets a task, was skipped or has failed the workflow since its
    /// cause.
    fn accounts_for_invalid_cleanup(&self, role: &Role, cause: Option<&Event>, end: &Event) -> bool {
        let period = cause.map_or(self.period.start, |cause| cause.seen)..=end.seen;
        if self.workflow.skips.iter().any(|at| period.contains(at)) {
            return true;
        }
        // The call of `compensate_with` is built only after its step has succeeded, so there is work to undo.
        if matches!(role, Role::Undoes(_, EventKind::Succeeded)) {
            return false;
        }
        // Any other is refused when it is declared. The error names only the first of several invalid calls.
        let ends = self.ends().filter(|end| period.contains(&end.seen));
        ends.filter_map(|end| self.report_of(end)).any(|report| INVALID_CALL.iter().any(|text| report.contains(text)))
    }

    /// Returns the latest event before `end` that calls for a cleanup. An execution can be lost with its declarations,
    /// so only a later task proves that one without a step was stored.
    fn cause_of(&self, label: &Label, role: &Role, end: &Event) -> Option<&Event> {
        let causes = self.members.iter().filter_map(|member| match role {
            Role::Undoes(..) if self.is_stopped_by_deadline(member.task) => None,
            Role::Undoes(step, kind) => member.first_life().find(|event| member.label == step && event.kind == *kind),
            // A failed cleanup is repeated after the final steps.
            _ if member.call.role.is_cleanup() && self.was_requeued(0..member.enqueued.seen) => None,
            _ => member.task.declared.contains(label).then_some(member.enqueued),
        });
        causes.filter(|cause| cause.seen < end.seen).max_by_key(|cause| cause.seen)
    }

    fn needless_compensation(&self) -> Option<String> {
        let mut compensations = self.members.iter().filter(|member| member.call.role.is_compensation());
        compensations.find_map(|Member { label, call, enqueued, .. }| {
            // A forced requeue can repeat a race.
            let may_repeat = self.may_undo_loser(call) && self.ledger.may_repeat_successes(self.id);
            if !may_repeat && self.members_of(label).any(|earlier| earlier.had_before(EventKind::Succeeded, enqueued)) {
                return Some(format!("{label} was enqueued again after it had succeeded"));
            }
            let Role::Undoes(step, kind) = &call.role else { return None };
            let applies = self.members_of(step).any(|step| step.may_have_had_before(*kind, enqueued));
            (!applies && !self.may_be_unseen(&self.ledger.calls[step]))
                .then(|| format!("{label} was enqueued, but its step has not {kind:?}"))
        })
    }

    fn early_cleanup(&self) -> Option<String> {
        self.members.iter().filter(|member| member.call.role.is_cleanup()).find_map(|cleanup| {
            let mut of_round = self.members.iter().filter(|other| round_of(other.label) == round_of(cleanup.label));
            let other = of_round.find(|other| self.overtakes(cleanup, other))?;
            Some(format!("{} did not wait for {}", cleanup.label, other.label))
        })
    }

    fn overtakes(&self, cleanup: &Member<'_>, other: &Member<'_>) -> bool {
        if let Role::Undoes(step, _) = &cleanup.call.role
            && other.label != step
            && (!other.follows(step) || self.may_undo_loser(cleanup.call))
        {
            return false;
        }
        if self.is_declared_after(other, cleanup.enqueued) {
            return false;
        }
        let (own, others) = (cleanup.enqueued.seen, other.enqueued.seen);
        let is_unfinished = other.ends_after(cleanup.enqueued) && !self.was_requeued(own.min(others)..own.max(others));
        if !other.call.role.is_cleanup() {
            return is_unfinished && self.owns(other);
        }
        // A batch shows only the metadata that its tasks share, so a task without retention may have no known position.
        let (Some(position), Some(other_position)) = (cleanup.task.position, other.task.position) else { return false };
        // The positions of two declarations in such a race differ from replay to replay.
        if other_position <= position || self.ledger.in_unbiased_race.contains(self.id) {
            return false;
        }
        let needs_success = cleanup.call.role.is_compensation() && other.call.role.is_compensation();
        let may_have_succeeded = may_share(self.ledger, other.call)
            || self.may_be_unseen(other.call)
            || self.members_of(other.label).any(|task| {
                task.may_have_had_before(EventKind::Succeeded, cleanup.enqueued)
                    || self.is_skipped(task, cleanup.enqueued)
            });
        is_unfinished || needs_success && !may_have_succeeded
    }

    /// A cancelled function still receives results, so it can declare a cleanup while another branch is being undone.
    fn is_declared_after(&self, cleanup: &Member<'_>, event: &Event) -> bool {
        // An attempt need not see the results that arrive after its start.
        let mut starts = self.workflow.events.iter().filter(|own| own.kind == EventKind::Started);
        let start = starts.rfind(|start| start.precedes(event)).unwrap_or(event);
        let follows_later_result = self.forward().any(|step| cleanup.follows(step.label) && step.ends_after(start));
        matches!(cleanup.call.role, Role::Compensation | Role::Final)
            && (cleanup.call.began > event.seen || follows_later_result)
    }

    /// Finds an attempt that knew of the undoing and of a step's end, and left the compensation of that step for later.
    fn late_compensation(&self) -> Option<String> {
        let may_hold_all =
            |call: &CallEntry| matches!(call.role, Role::Pivot | Role::Compensation | Role::Final) || call.is_invalid;
        if self.workflow.was_requeued() || self.calls().any(|(_, call)| may_hold_all(call)) {
            return None;
        }
        let cancellations = self.workflow.cancellations.iter().map(|(at, _)| *at);
        let undone_since = cancellations.chain(self.compensations().map(|member| member.enqueued.seen)).min()?;
        self.compensations().find_map(|compensation| {
            let Role::Undoes(step, _) = &compensation.call.role else { return None };
            let end = self.members_of(step).next()?.task.ends().next()?;
            let may_have_dependants =
                self.members.iter().any(|other| other.task.position.is_none() || other.follows(step))
                    || self.calls().any(|(_, call)| may_share(self.ledger, call) || self.may_be_unseen(call))
                    || self.ledger.inline_steps.values().any(|step| step.queued_runs > 0 && step.workflow == *self.id);
            let has_waited = self.workflow.events.windows(2).any(|attempt| {
                let [start, stop] = attempt else { return false };
                let knows_of_undoing =
                    start.seen > undone_since || self.compensations().any(|other| other.enqueued.precedes(stop));
                (start.kind, stop.kind) == (EventKind::Started, EventKind::Suspended)
                    && knows_of_undoing
                    && end.precedes(start)
                    && stop.precedes(compensation.enqueued)
            });
            // The tasks of `run_many` are one step.
            (has_waited && !may_have_dependants && !step.contains('#'))
                .then(|| format!("{} was held up", compensation.label))
        })
    }

    fn silent_end_after_pivot(&self) -> Option<String> {
        // A pivot may succeed only after an earlier end.
        let end = self.ends().last().filter(|end| self.report_of(end).is_some())?;
        let is_silent = !matches!(end.kind, EventKind::Succeeded | EventKind::DeadLettered);
        (is_silent && self.has_passed_pivot(self.round_at(end.seen)))
            .then(|| format!("{} ended with {:?} after its pivot", self.id, end.kind))
    }

    fn call_after_deadline(&self) -> Option<String> {
        let is_late = |member: &&Member<'_>| {
            let Some(deadline) = self.deadline_of(member) else { return false };
            let mut attempts = self.workflow.events.iter().filter(|event| event.kind == EventKind::Started);
            attempts.any(|attempt| attempt.at > deadline && attempt.precedes(member.enqueued))
                && member.enqueued.at > deadline
                && !self.may_have_passed_pivot(round_of(member.label), member.enqueued.seen)
        };
        let late = self.forward().find(is_late)?;
        Some(format!("{} was enqueued after the timeout of its workflow", late.label))
    }

    fn start_after_deadline(&self) -> Option<String> {
        self.forward().find_map(|step| self.late_start(step, self.deadline_of(step)?))
    }

    /// Finds an attempt of a step, or of a step of its child workflow, that was claimed after a deadline and has run.
    fn late_start(&self, step: &Member<'_>, deadline: Timestamp) -> Option<String> {
        let Member { id, label, call, task, .. } = step;
        let needs_result =
            self.calls().any(|(_, other)| other.role == Role::Undoes(label.to_string(), EventKind::Succeeded));
        let is_exempt = !matches!(call.origin, Origin::Step(_))
            || may_share(self.ledger, call)
            || task.was_requeued()
            || self.pivots(round_of(label)).any(|(pivot, call)| {
                may_share(self.ledger, call)
                    || self.may_be_unseen(call)
                    || self.members_of(pivot).any(|pivot| pivot.may_have_started_by(deadline))
            });
        if is_exempt {
            return None;
        }
        if call.function.is_workflow() {
            let child = &Saga::all(self.ledger, id)[0];
            // A round that follows a pivot is cancelled only when its parent's request reaches it.
            let mut steps = child.forward().filter(|step| round_of(step.label) == 0);
            return steps.find_map(|step| child.late_start(step, deadline));
        }
        if needs_result && step.may_have_started_by(deadline) {
            return None;
        }
        let timely = step.first_life().filter(|event| event.kind == EventKind::Started && event.at <= deadline);
        (task.attempts.len() > timely.count()).then(|| format!("{label} started after the timeout of a workflow"))
    }

    /// Returns the latest time at which the timeout can end for a step. A round that follows a pivot has a new
    /// deadline. After a requeue, the result is `None`.
    fn deadline_of(&self, step: &Member<'_>) -> Option<Timestamp> {
        let call = self.ledger.call_of(self.id).filter(|call| !call.is_ambiguous && !call.function.merges_calls())?;
        let is_step = matches!(step.call.origin, Origin::Step(_));
        if !is_step || call.has_timeout_by_version || self.was_requeued(0..step.enqueued.seen + 1) {
            return None;
        }
        // Its timeout has begun when the round enqueues its first task, and when it is first suspended.
        let follows_pivot = round_of(step.label) > 0 && self.may_have_passed_pivot(0, step.enqueued.seen);
        let (round, since) = if follows_pivot { (1, self.ledger.continued(self.id)?) } else { (0, 0) };
        let tasks = self.members.iter().filter(|member| round_of(member.label) >= round).map(|member| member.enqueued);
        let events = &self.workflow.events;
        // The inspection that follows the beginning of a round also reads events of the previous one.
        let inspection = events.iter().find(|event| event.seen > since).map_or(0, |event| event.seen);
        let is_of_round = |event: &&Event| !follows_pivot || self.ledger.has_acted_between(inspection, event.seen);
        let suspensions = events.iter().filter(|event| event.kind == EventKind::Suspended).filter(is_of_round);
        // The clock may have been set back, so the first event need not have the earliest time.
        Some(tasks.chain(suspensions).min_by_key(|event| (event.seen, event.at))?.at.plus(call.timeout?))
    }

    fn resumption(&self) -> Option<String> {
        let first = self.compensations().min_by_key(|member| member.enqueued.seen)?;
        if self.workflow.restarts.contains(&(self.period.end, false)) {
            return Some(format!("{} was restarted without force after {}", self.id, first.label));
        }
        if self.ends().any(|end| end.kind == EventKind::Succeeded)
            || self.round_at(self.period.end) > round_of(first.label)
        {
            return Some(format!("{} completed its round after {}", self.id, first.label));
        }
        let is_late = |step: &&Member<'_>| {
            // An operator may force the requeue of the step itself.
            let is_forced = |event: &Event| {
                event.kind == EventKind::Requeued
                    && step
                        .task
                        .operations
                        .iter()
                        .any(|&at| self.ledger.first_forced_requeue.is_some_and(|first| first < at))
            };
            let mut events = step.task.events.iter().take_while(|event| !is_forced(event));
            first.enqueued.precedes(step.enqueued)
                || self.owns(step)
                    && round_of(step.label) == round_of(first.label)
                    && !step.call.function.is_workflow()
                    && events.any(|event| event.kind == EventKind::Started && self.is_undone_before(step, event))
        };
        Some(format!("{} started after {}", self.forward().find(is_late)?.label, first.label))
    }

    fn compensation_after_pivot(&self) -> Option<String> {
        let late = self.compensations().find(|member| self.has_passed_pivot(round_of(member.label)))?;
        Some(format!("{} was enqueued although a pivot has succeeded", late.label))
    }

    fn guess_about(&self, step: &Member<'_>) -> Option<String> {
        let end = self.ends().find(|end| step.enqueued.seen < end.seen)?;
        let round = round_of(step.label);
        // If only a final step has failed, nothing has to be undone.
        let has_returned = self.workflow.has_returned
            && self.compensations().next().is_none()
            && self.report_of(end)?.contains(CLEANUP_FAILED);
        if end.kind == EventKind::Succeeded
            || has_returned
            || self.round_at(end.seen) != round
            || self.may_have_passed_pivot(round, end.seen)
        {
            return None;
        }
        if !self.report_of(end)?.contains(IN_DOUBT) || end.kind != EventKind::DeadLettered {
            return Some(format!("{} did not report that {} has given no answer", self.id, step.label));
        }
        let early = self
            .compensations()
            .find(|member| step.call.role == Role::Pivot && !self.is_skipped(step, member.enqueued))?;
        Some(format!("{} was enqueued, although {} has given no answer", early.label, step.label))
    }

    fn repeated_skip(&self) -> Option<String> {
        let is_repeated = |member: &&Member<'_>| {
            self.members_of(member.label).any(|earlier| self.is_skipped(earlier, member.enqueued))
        };
        Some(format!("{} was enqueued after it had been skipped", self.compensations().find(is_repeated)?.label))
    }

    fn wrong_answer(&self) -> Option<String> {
        let mut answers = self.workflow.cancellations.iter().filter(|(at, _)| self.period.contains(at));
        answers.find_map(|&(at, answer)| {
            let end = self.ends().find(|end| end.seen > at)?;
            let is_wrong = match answer {
                Cancellation::Accepted => {
                    end.kind == EventKind::Succeeded
                        || self.forward().any(|member| (at..end.seen).contains(&member.enqueued.seen))
                }
                Cancellation::TooLate => !self.workflow.has_returned,
                Cancellation::Forced => false,
            };
            (is_wrong && !self.may_have_passed_pivot(self.round_at(at), at))
                .then(|| format!("the cancellation of {} was {answer:?}, and it went on without a pivot", self.id))
        })
    }

    fn stopped_cleanup(&self) -> Option<String> {
        self.members.iter().find_map(|member| {
            let Member { id, call, label, .. } = member;
            let cancelled = member.first_life().find(|event| event.kind == EventKind::Cancelled)?;
            let has_started =
                member.had_before(EventKind::Started, cancelled) && !self.is_stopped_by_deadline(member.task);
            let is_protected = call.role.is_cleanup() || call.role == Role::Pivot && has_started;
            (is_protected && !drops_itself(self.ledger, id) && !was_forced(self.ledger, id, &(0..cancelled.seen)))
                .then(|| format!("{label} was cancelled without force"))
        })
    }
}

/// What the ledger says about a saga.
impl<'a> Saga<'a> {
    fn all(ledger: &'a Ledger, id: &'a TaskId) -> Vec<Self> {
        let workflow = &ledger.tasks[id];
        let restarts = workflow.restarts.iter().map(|(at, _)| *at);
        let periods = [0].into_iter().chain(restarts.clone()).zip(restarts.chain([Tick::MAX]));
        let saga = |(from, until)| {
            let period = from..until;
            let tasks = ledger.tasks.keys().filter_map(|task| Member::new(ledger, task));
            let members =
                tasks.filter(|task| task.call.origin.workflow() == Some(id) && period.contains(&task.enqueued.seen));
            Self { ledger, id, workflow, members: members.collect(), period }
        };
        periods.map(saga).collect()
    }

    fn ends(&self) -> impl Iterator<Item = &'a Event> {
        self.workflow.ends().filter(|end| self.period.contains(&end.seen))
    }

    /// Returns the result or the error of an end, or `None` if the workflow had no say in it.
    fn report_of(&self, end: &Event) -> Option<&str> {
        let since = self.workflow.ends().map(|end| end.seen).filter(|&seen| seen < end.seen).max().unwrap_or(0);
        if was_forced(self.ledger, self.id, &(since..end.seen)) || self.workflow.ends_as_unknown.contains(&end.number) {
            return None;
        }
        let report = self.workflow.reports.iter().rfind(|(at, _)| (since..end.seen).contains(at));
        Some(report.map_or("", |(_, report)| report))
    }

    /// Returns true if an operator has skipped the failed steps between the enqueue of a task and an event.
    fn is_skipped(&self, member: &Member<'_>, before: &Event) -> bool {
        self.workflow.skips.iter().any(|at| (member.enqueued.seen..before.seen).contains(at))
    }

    /// Returns the tasks whose outcome the saga needs, that have started, and that have certainly never answered.
    fn unanswered_steps(&self) -> impl Iterator<Item = &Member<'a>> {
        self.forward().filter(|Member { label, call, task, .. }| {
            let undoes_result = Role::Undoes(label.to_string(), EventKind::Succeeded);
            let may_have_answered = call.may_have_refused
                || call.has_dropped_itself
                || self.is_stopped_by_deadline(task)
                || call.function.is_workflow()
                || may_share(self.ledger, call)
                || self.may_be_unseen(call)
                || self.members_of(label).any(|step| step.task.first(EventKind::Succeeded).is_some());
            (call.role == Role::Pivot || self.calls().any(|(_, other)| other.role == undoes_result))
                && task
                    .first(EventKind::Started)
                    .zip(task.ends().next())
                    .is_some_and(|(start, end)| start.precedes(end))
                && !may_have_answered
        })
    }

    /// Returns true if a step has never run, and its first claim came after a timeout of its workflows.
    fn is_stopped_by_deadline(&self, step: &TaskEntry) -> bool {
        let Some(start) = step.first(EventKind::Started) else { return false };
        // An operator may have made the same call run later, by a requeue of the step or of its workflow.
        let requeue = step.first(EventKind::Requeued);
        let is_own =
            |run: &Tick| requeue.is_none_or(|requeue| *run < requeue.seen) && !self.was_requeued(start.seen..*run);
        let has_run = step.label.as_ref().is_some_and(|label| {
            self.members_of(label).count() == 1 && self.ledger.calls[label].runs.iter().any(is_own)
        });
        !step.attempts.iter().any(is_own) && !has_run && may_have_timed_out(self.ledger, self.id, start.at)
    }

    fn may_doubt_pivot(&self, round: u8, end: &Event) -> bool {
        self.pivots(round).any(|(label, call)| {
            may_share(self.ledger, call)
                || self.may_be_unseen(call)
                || self.members_of(label).any(|pivot| pivot.may_have_had_before(EventKind::Started, end))
        })
    }

    fn was_requeued(&self, period: Range<Tick>) -> bool {
        self.workflow.events.iter().any(|event| event.kind == EventKind::Requeued && period.contains(&event.seen))
    }

    fn round_at(&self, at: Tick) -> u8 {
        self.ledger.continued(self.id).is_some_and(|continued| continued < at).into()
    }

    fn calls(&self) -> impl Iterator<Item = (&'a Label, &'a CallEntry)> {
        self.ledger.calls.iter().filter(|(_, call)| call.origin.workflow() == Some(self.id))
    }

    fn members_of(&self, label: &str) -> impl Iterator<Item = &Member<'a>> {
        self.members.iter().filter(move |member| member.label == label)
    }

    /// Returns the compensations that prove that the whole workflow is being undone.
    fn compensations(&self) -> impl Iterator<Item = &Member<'a>> {
        self.members.iter().filter(|member| member.call.role.is_compensation() && !self.may_undo_loser(member.call))
    }

    fn may_undo_loser(&self, call: &CallEntry) -> bool {
        matches!(&call.role, Role::Undoes(step, _) if self.ledger.calls[step].may_have_lost)
    }

    /// Returns true if an event follows a compensation that had to wait for a step, or a requeue after any
    /// compensation.
    fn is_undone_before(&self, step: &Member<'_>, event: &Event) -> bool {
        self.compensations().filter(|member| member.enqueued.precedes(event)).any(|member| match &member.call.role {
            Role::Undoes(undone, _) => {
                step.label == undone || step.follows(undone) || self.was_requeued(member.enqueued.seen..event.seen)
            }
            _ => true,
        })
    }

    /// Returns the steps and the detached tasks. A task whose arguments can be replaced may be another caller's.
    fn forward(&self) -> impl Iterator<Item = &Member<'a>> {
        self.members.iter().filter(|member| !member.call.role.is_cleanup() && !member.call.function.merges_calls())
    }

    /// Returns true for a step that the workflow cannot leave to another caller.
    fn owns(&self, Member { call, .. }: &Member<'_>) -> bool {
        matches!(call.origin, Origin::Step(_)) && (call.role != Role::Ordinary || !may_share(self.ledger, call))
    }

    fn pivots(&self, round: u8) -> impl Iterator<Item = (&'a Label, &'a CallEntry)> {
        self.calls().filter(move |(label, call)| call.role == Role::Pivot && round_of(label) == round)
    }

    fn has_passed_pivot(&self, round: u8) -> bool {
        let has_committed = |pivot: &Member<'_>| {
            let child = &Saga::all(self.ledger, pivot.id)[0];
            pivot.first_life().any(|event| event.kind == EventKind::Succeeded)
                || !pivot.task.was_requeued()
                    && !child.may_be_revived()
                    && child.has_passed_pivot(child.round_at(Tick::MAX))
        };
        self.pivots(round).any(|(label, _)| {
            let is_result = |(step, result): &(Label, _)| step == label && matches!(result, StepResult::Value(_));
            self.members_of(label).any(has_committed)
                || self.workflow.restarts.is_empty() && self.ledger.results.iter().any(is_result)
        })
    }

    /// Returns false if it is certain that no pivot succeeded that was called before a tick.
    fn may_have_passed_pivot(&self, round: u8, called_before: Tick) -> bool {
        let may_have_committed = |pivot: &Member<'_>| may_have_committed(self.ledger, pivot.id);
        self.pivots(round).filter(|(_, call)| call.began < called_before).any(|(label, call)| {
            may_share(self.ledger, call)
                || self.may_be_unseen(call)
                || self.members_of(label).filter(|pivot| pivot.enqueued.seen < called_before).any(may_have_committed)
        })
    }

    /// Returns true if a call may have created a task that was deleted before anybody saw its label.
    fn may_be_unseen(&self, call: &CallEntry) -> bool {
        self.ledger.tasks.values().any(|task| {
            let fits = |first: &Event| first.seen > call.began && (first.queue == call.queue || call.is_ambiguous);
            task.label.is_none()
                && task.name.as_ref().is_none_or(|name| function_named(name) == Some(call.function.id))
                && task.events.first().is_some_and(fits)
        })
    }

    /// Returns true if it may have started again for another caller of its key. No event shows that.
    fn may_be_revived(&self) -> bool {
        self.workflow.revivals > 0 && self.ledger.call_of(self.id).is_some_and(|call| may_share(self.ledger, call))
    }
}

/// Returns true if a task has succeeded, or is a workflow that may be too far along for a cancellation.
pub(super) fn may_have_committed(ledger: &Ledger, id: &TaskId) -> bool {
    let task = &ledger.tasks[id];
    let has_pivot = |saga: &Saga<'_>| (0..2).any(|round| saga.may_have_passed_pivot(round, Tick::MAX));
    task.first(EventKind::Succeeded).is_some() || task.has_returned || Saga::all(ledger, id).iter().any(has_pivot)
}

/// Returns true if the timeout of a workflow or of one of its ancestors may have passed at a time.
pub(super) fn may_have_timed_out(ledger: &Ledger, workflow: &TaskId, at: Timestamp) -> bool {
    ledger.lineage(workflow).any(|id| {
        // A later call of a debounced task replaces its options.
        let has_replaced = |call: &&CallEntry| {
            call.function.options.iter().any(|option| matches!(option, TaskOption::Debounce(_)))
                && matches!(&call.reply, Some((_, Reply::Joined(joined))) if joined == id)
        };
        let calls = ledger.call_of(id).into_iter().chain(ledger.calls.values().filter(has_replaced));
        let timeout = calls.filter_map(|call| call.timeout).min();
        let began = ledger.tasks[id].first(EventKind::Started);
        began.zip(timeout).is_some_and(|(began, timeout)| began.at.plus(timeout) <= at)
    })
}

fn round_of(label: &str) -> u8 {
    label.contains("/r1.").into()
}

/// Returns true if a call has a key that was used more than once.
fn may_share(ledger: &Ledger, call: &CallEntry) -> bool {
    let equal = ledger.calls.values().filter(|other| (other.function.id, other.key) == (call.function.id, call.key));
    (call.function.has_key() || call.is_ambiguous) && (equal.count() > 1 || ledger.may_repeat(call))
}

/// Returns true if an operator has forced the cancellation of a task, or of a workflow that may wait for it.
fn was_forced(ledger: &Ledger, id: &TaskId, period: &Range<Tick>) -> bool {
    let is_forced = |(at, cancellation): &(Tick, _)| *cancellation == Cancellation::Forced && period.contains(at);
    let may_wait = |call: &&CallEntry| {
        ledger.call_of(id).is_some_and(|own| {
            (own.function.id, own.key) == (call.function.id, call.key)
                && (own.origin == call.origin || may_share(ledger, own))
        })
    };
    ledger.tasks[id].cancellations.iter().any(is_forced)
        || ledger
            .calls
            .values()
            .filter(may_wait)
            .any(|call| matches!(&call.origin, Origin::Step(workflow) if was_forced(ledger, workflow, period)))
}
