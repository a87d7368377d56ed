//! Refuses the requeue of a task, unless it can continue and the operator has confirmed its effects.
//!
//! The store checks statuses and keys, but does not interpret the history of a workflow. So it cannot detect that a workflow would
//! fail again at once, or that the failure has had *effects*, such as a refund, that make it unsafe to continue.
//!
//! Each target is reviewed before the request is sent. Ordinary tasks pass at once. For the others, the first refusal counts:
//!
//! 1. A dry run asks whether the store would refuse the requeue.
//! 2. A `Survey` of the histories shows whether the requeue conflicts with what has happened.
//! 3. A replay shows whether the workflow's function would continue.
//! 4. The operator must have confirmed each effect that the survey has found.

use std::collections::BTreeSet;
use std::io;
use std::sync::OnceLock;

use bytes::Bytes;
use dtq_core::store::{ActionOutcome, ActionRequest, RequeueFrom, RequeueMode, StoreError, Target, TaskAction};
use dtq_core::types::{Actor, ErrorKind, Record, Status, TaskId, TaskSummary, cut};
use futures_util::future::try_join_all;

use crate::client::Client;
use crate::registry::{Registration, Registry, linked};
use crate::workflow::Forecast;
use crate::workflow::effects::{NOTHING_TO_SKIP, Survey};
use crate::workflow::runtime::{Host, Runtime};

/// The number of tasks that are examined at the same time.
const CONCURRENT_READS: usize = 16;

const NOTHING_TO_COMPENSATE: &str = "a requeue after a success discards the history, so a cancellation would compensate for nothing; \
                                     undo its steps with separate tasks";

const SUPERSEDED_SAGA: &str = "a later call has superseded it, so it cannot go forward; finish its compensations and final steps with \
                               `--cancel`; if only steps in doubt are left, discard it to keep their effects, or use `--skip-failed` \
                               once they have none";

const UNDOES_OTHER_WORK: &str =
    "with other arguments, its compensations could undo the wrong work; requeue it with its own";

const NEEDS_FUNCTION: &str =
    "only a program with the workflow's function can check new arguments against its history; requeue it there";

/// What the checks of a requeue know about its caller.
#[derive(Debug, Clone, Default)]
pub struct RequeueGuard {
    /// See [`Effect::confirmation`](dtq_core::types::Effect::confirmation).
    pub confirmed: BTreeSet<String>,
    /// The tasks of the program. The default is the linked ones.
    pub registry: Option<Registry>,
}

impl RequeueGuard {
    /// Applies an action, and returns the outcome for each target. Only a requeue is reviewed.
    ///
    /// `summaries` are those that the caller has already read, and may be empty. They save reading the record of each
    /// ordinary task.
    pub(super) async fn act(
        &self,
        client: &Client,
        request: ActionRequest,
        summaries: &[TaskSummary],
    ) -> Result<Vec<ActionOutcome>, StoreError> {
        let TaskAction::Requeue { ref payload, mode, .. } = request.action else {
            return client.store().act(request).await;
        };
        let ordinary: BTreeSet<&TaskId> =
            summaries.iter().filter(|task| is_ordinary(task)).map(|task| &task.id).collect();
        let review = Review { guard: self, client, request: &request, payload, mode, runtime: OnceLock::new() };

        let mut decisions = Vec::with_capacity(request.targets.len());
        for targets in request.targets.chunks(CONCURRENT_READS) {
            let reviews: Vec<_> = targets.iter().map(|target| review.decide(target.clone(), &ordinary)).collect();
            decisions.extend(try_join_all(reviews).await?);
        }

        let mut targets = Vec::new();
        for decision in &decisions {
            if let Decision::Send(target) = decision {
                targets.push(target.clone());
            }
        }
        let accepted = ActionRequest { targets, description: review.description(), ..request.clone() };
        let mut store_outcomes = client.store().act(accepted).await?.into_iter();

        // Merges the store's outcomes and the refusals back into the order of the targets.
        let outcomes = decisions.into_iter().filter_map(|decision| match decision {
            Decision::Send(_) => store_outcomes.next(),
            Decision::Refuse(outcome) => Some(outcome),
        });
        Ok(outcomes.collect())
    }

    /// Returns the task function with this name, if the program has it.
    pub(super) fn function(&self, name: &str) -> Option<Registration> {
        match &self.registry {
            Some(registry) => registry.get(name).copied(),
            None => linked::tasks().find(|function| function.def.has_name(name)),
        }
    }
}

/// Returns true if a summary proves that its task needs no review. A task with a key may be shared with a workflow.
fn is_ordinary(task: &TaskSummary) -> bool {
    !task.is_step && task.key().is_none() && !task.is_workflow && !task.has_on_failure
}

/// The result of reviewing one target.
enum Decision {
    /// Pass the target to the store, which can still refuse it.
    Send(Target),
    Refuse(ActionOutcome),
}

/// The checks of one request.
struct Review<'a> {
    guard: &'a RequeueGuard,
    client: &'a Client,
    request: &'a ActionRequest,
    /// The arguments that the operator has given, which may equal the stored ones.
    payload: &'a Option<Bytes>,
    mode: RequeueMode,
    /// Created by the first replay.
    runtime: OnceLock<io::Result<Runtime>>,
}

impl Review<'_> {
    /// Adds the operator's choices to the target in the audit log: `ID (restart, confirmed ran:refund)`.
    fn description(&self) -> String {
        let mode = match self.mode {
            RequeueMode::Continue => None,
            RequeueMode::Restart => Some("restart"),
            RequeueMode::Cancel => Some("cancel"),
            RequeueMode::SkipFailed => Some("skip failed"),
        };
        let confirmed = self.guard.confirmed.iter().map(|effect| format!("confirmed {effect}"));
        let choices = Vec::from_iter(mode.into_iter().map(str::to_owned).chain(confirmed)).join(", ");
        let target = &self.request.description;
        if choices.is_empty() { target.clone() } else { format!("{target} ({})", cut(choices, Actor::MAX_REASON)) }
    }

    async fn decide(&self, target: Target, ordinary: &BTreeSet<&TaskId>) -> Result<Decision, StoreError> {
        if ordinary.contains(&target.id) {
            return Ok(Decision::Send(target));
        }
        let Some(task) = self.client.get(&target.id).await? else {
            return Ok(Decision::Refuse(ActionOutcome::NotFound));
        };
        if !task.status.is_terminal() {
            return Ok(Decision::Refuse(ActionOutcome::InvalidStatus(task.status)));
        }
        let involves_workflow = task.policy.workflow || task.parent.is_some() || task.is_shared;
        let needs_review = involves_workflow || task.on_failure.is_some() || self.mode == RequeueMode::SkipFailed;
        if !needs_review {
            return Ok(Decision::Send(target));
        }

        // With `finished_at`, the store refuses the requeue if the task runs and fails again during the review.
        let target = Target { finished_at: target.finished_at.or(task.finished_at), ..target };

        // The dry run comes first. If it passes, all steps have ended, so the history is complete.
        let refusal = match self.dry_run(&target, self.request.action.clone()).await? {
            Some(ActionOutcome::Superseded { .. }) if has_failed_cleanup(&task) => {
                Some(cannot_continue(SUPERSEDED_SAGA))
            }
            // The store will refuse the real request too, but only that request discards the dead letter.
            Some(ActionOutcome::Superseded { discarded: true, .. }) => None,
            Some(refusal) => Some(refusal),
            None => self.check_history(&target, &task).await?,
        };
        match refusal {
            Some(refusal) => Ok(Decision::Refuse(refusal)),
            None => Ok(Decision::Send(target)),
        }
    }

    /// Returns the outcome with which the store would refuse an action, if any.
    async fn dry_run(&self, target: &Target, action: TaskAction) -> Result<Option<ActionOutcome>, StoreError> {
        let dry_run = ActionRequest { targets: vec![target.clone()], action, dry_run: true, ..self.request.clone() };
        Ok(self.client.store().act(dry_run).await?.pop().filter(|outcome| !outcome.is_applied()))
    }

    /// Returns a refusal if the task could not continue, or has effects that the operator has not confirmed.
    async fn check_history(&self, target: &Target, task: &Record) -> Result<Option<ActionOutcome>, StoreError> {
        let mut mode = self.mode;
        if task.status == Status::Succeeded {
            // A task that has succeeded can only start from the beginning.
            match mode {
                RequeueMode::Cancel => return Ok(Some(cannot_continue(NOTHING_TO_COMPENSATE))),
                RequeueMode::SkipFailed => return Ok(Some(cannot_continue(NOTHING_TO_SKIP))),
                RequeueMode::Continue | RequeueMode::Restart => mode = RequeueMode::Restart,
            }
        }

        let survey = Survey::read(&**self.client.store(), task, mode).await?;
        if let Some(refusal) = self.check_survey(target, task, &survey).await? {
            return Ok(Some(refusal));
        }
        if matches!(mode, RequeueMode::Continue | RequeueMode::Cancel)
            && let Some(refusal) = self.check_replay(task).await?
        {
            return Ok(Some(refusal));
        }
        let is_confirmed = survey.effects.iter().all(|effect| self.guard.confirmed.contains(&effect.confirmation()));
        if !is_confirmed {
            return Ok(Some(ActionOutcome::Unconfirmed(survey.effects.into_iter().collect())));
        }
        Ok(None)
    }

    /// Returns a refusal if the survey has found a conflict that no confirmation can resolve.
    async fn check_survey(
        &self,
        target: &Target,
        task: &Record,
        survey: &Survey,
    ) -> Result<Option<ActionOutcome>, StoreError> {
        if survey.has_unfinished_steps {
            return Ok(Some(ActionOutcome::HasSteps));
        }
        let cancels = self.mode == RequeueMode::Cancel;
        if cancels && survey.has_passed_pivot && !survey.continues_cleanups {
            return Ok(Some(ActionOutcome::TooLate));
        }
        // A cancellation would change nothing here, but for a superseded workflow it is the only way to repeat a final step.
        if cancels
            && survey.continues_cleanups
            && survey.has_result
            && self.dry_run(target, TaskAction::requeue(RequeueFrom::Unsuccessful)).await?.is_none()
        {
            return Ok(Some(ActionOutcome::TooLate));
        }
        let runs_cleanups = survey.continues_cleanups || (cancels && task.policy.workflow);
        if runs_cleanups && self.new_arguments(task).is_some() {
            return Ok(Some(cannot_continue(UNDOES_OTHER_WORK)));
        }
        if let Some(conflict) = &survey.saga_conflict {
            return Ok(Some(cannot_continue(conflict)));
        }
        // A superseded workflow may finish its cleanups, but must not continue as new after them. The store does not know that it
        // would, so this asks whether a normal requeue is allowed.
        if self.mode == RequeueMode::SkipFailed
            && survey.has_next_round
            && let Some(refusal) = self.dry_run(target, TaskAction::requeue(RequeueFrom::Unsuccessful)).await?
        {
            return Ok(Some(refusal));
        }
        if let Some(workflow) = &survey.compensated {
            return Ok(Some(cannot_continue(never_resumes(&task.id, workflow))));
        }
        // With other arguments, the step may get another key, and so avoid the failed task.
        if self.new_arguments(task).is_none()
            && let Some(owner) = &survey.failed_key_owner
        {
            return Ok(Some(cannot_continue(shares_failure(owner))));
        }
        Ok(None)
    }

    /// Returns the operator's arguments if they differ from the stored ones.
    fn new_arguments(&self, task: &Record) -> Option<&Bytes> {
        self.payload.as_ref().filter(|payload| **payload != task.payload)
    }

    /// Replays the history as it would be after the requeue, and returns a refusal if the workflow would not continue.
    async fn check_replay(&self, task: &Record) -> Result<Option<ActionOutcome>, StoreError> {
        let function = self.guard.function(&task.task);
        let arguments = self.new_arguments(task);
        if function.is_none() && arguments.is_none() {
            return Ok(None);
        }
        let cancels = self.mode == RequeueMode::Cancel;
        let Some(history) = self.client.requeued_history(task, arguments, cancels).await? else { return Ok(None) };
        let Some(function) = function else {
            // The new arguments may not fit the history, and only the function can tell.
            return Ok(Some(cannot_continue(NEEDS_FUNCTION)));
        };

        let cache_size = 0;
        let problem = match self.runtime.get_or_init(|| Runtime::new(cache_size, Host::Check)) {
            Ok(runtime) => match self.client.scope(function.replay(history, runtime)).await {
                Ok(Forecast { failure: Some(cause), .. }) => {
                    return Ok(Some(cannot_continue(format!(
                        "its function would fail again before running any step ({cause}); correct its arguments, requeue it \
                         with a version of the program that fixes the cause, or restart it"
                    ))));
                }
                Ok(_) => return Ok(None),
                Err(error) => format!("the new arguments do not fit its history: {error}"),
            },
            Err(error) => format!("no thread could be started to check the new arguments ({error}); try again"),
        };
        // This program could not replay the history. With unchanged arguments, the workers may still be able to.
        if arguments.is_none() {
            return Ok(None);
        }
        Ok(Some(cannot_continue(problem)))
    }
}

fn has_failed_cleanup(task: &Record) -> bool {
    task.last_failure().is_some_and(|failure| failure.kind == ErrorKind::Cleanup)
}

fn cannot_continue(reason: impl Into<String>) -> ActionOutcome {
    ActionOutcome::CannotContinue(reason.into())
}

fn shares_failure(key_owner: &Record) -> String {
    let Record { id, task, parent, .. } = key_owner;
    let or_parent = parent.as_ref().map(|parent| format!(" or its workflow {parent}")).unwrap_or_default();
    format!(
        "the step `{task}` would again share the failure of task {id}, which owns its key; if that task should run, \
         first requeue it{or_parent}"
    )
}

fn never_resumes(requeued: &TaskId, compensated: &TaskId) -> String {
    if requeued == compensated {
        return "it has undone its steps, so it cannot resume; discard it, or restart it to run it from the beginning"
            .to_owned();
    }
    format!(
        "its child workflow {compensated} has undone its steps and cannot resume; restart the child and requeue this workflow \
         when it has succeeded, or restart this workflow"
    )
}
