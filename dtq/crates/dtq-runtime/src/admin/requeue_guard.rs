//! Refuses the requeue of a task, unless it can continue and the operator has confirmed its effects.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use bytes::Bytes;
use dtq_core::store::{ActionOutcome, ActionRequest, RequeueFrom, RequeueMode, StoreError, Target, TaskAction};
use dtq_core::types::{Actor, ErrorKind, Record, Status, TaskId, TaskSummary, cut};
use futures_util::future::try_join_all;

use crate::client::Client;
use crate::registry::{Registration, Registry, linked};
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

/// What the checks of a requeue know about its caller.
#[derive(Debug, Clone, Default)]
pub struct RequeueGuard {
    /// See [`Effect::confirmation`](dtq_core::types::Effect::confirmation).
    pub confirmed: BTreeSet<String>,
    /// The tasks of the program. The default is the linked ones.
    pub registry: Option<Registry>,
}

impl RequeueGuard {
    /// Applies any action. `listed` has those targets whose summary the caller has read, so that ordinary tasks without
    /// a key cost no further read.
    pub(super) async fn act(
        &self,
        client: &Client,
        request: ActionRequest,
        listed: &[TaskSummary],
    ) -> Result<Vec<ActionOutcome>, StoreError> {
        let TaskAction::Requeue { ref payload, mode, .. } = request.action else {
            return client.store().act(request).await;
        };
        let ordinary = listed
            .iter()
            .filter(|task| !task.is_step && task.key().is_none() && !task.is_workflow && !task.has_on_failure);
        let ordinary: BTreeSet<&TaskId> = ordinary.map(|task| &task.id).collect();
        let needs_review = |target: &Target| !ordinary.contains(&target.id);
        let review = Review { guard: self, client, request: &request, payload, mode, runtime: OnceLock::new() };

        let mut verdicts = Vec::with_capacity(request.targets.len());
        for targets in request.targets.chunks(CONCURRENT_READS) {
            let reviews: Vec<_> =
                targets.iter().map(|target| review.of(target.clone(), needs_review(target))).collect();
            verdicts.extend(try_join_all(reviews).await?);
        }
        let targets = verdicts.iter().flatten().cloned().collect();
        let accepted = ActionRequest { targets, description: review.description(), ..request.clone() };
        let mut outcomes = client.store().act(accepted).await?.into_iter();
        Ok(verdicts.into_iter().filter_map(|verdict| verdict.err().or_else(|| outcomes.next())).collect())
    }

    pub(super) fn function(&self, name: &str) -> Option<Registration> {
        match &self.registry {
            Some(registry) => registry.get(name).copied(),
            None => linked::tasks().find(|function| function.def.has_name(name)),
        }
    }
}

/// The checks of one request.
struct Review<'a> {
    guard: &'a RequeueGuard,
    client: &'a Client,
    request: &'a ActionRequest,
    payload: &'a Option<Bytes>,
    mode: RequeueMode,
    /// `None` if its threads cannot be started.
    runtime: OnceLock<Option<Runtime>>,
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

    /// Returns the target to requeue, or the refusal.
    async fn of(&self, target: Target, is_needed: bool) -> Result<Result<Target, ActionOutcome>, StoreError> {
        if !is_needed {
            return Ok(Ok(target));
        }
        let Some(task) = self.client.get(&target.id).await? else { return Ok(Err(ActionOutcome::NotFound)) };
        if !task.status.is_terminal() {
            return Ok(Err(ActionOutcome::InvalidStatus(task.status)));
        }
        if self.mode != RequeueMode::SkipFailed
            && task.parent.is_none()
            && !task.is_shared
            && !task.policy.workflow
            && task.on_failure.is_none()
        {
            return Ok(Ok(target));
        }

        // The store refuses the requeue if the task runs and fails again after its history was read.
        let target = Target { finished_at: target.finished_at.or(task.finished_at), ..target };
        Ok(self.refusal(&target, &task).await?.map_or(Ok(target), Err))
    }

    async fn refusal(&self, target: &Target, task: &Record) -> Result<Option<ActionOutcome>, StoreError> {
        let store = &**self.client.store();
        // Among other things, this shows that all steps have ended, so the history is complete.
        if let Some(refusal) = self.refusal_of_store(target, self.request.action.clone()).await? {
            if matches!(refusal, ActionOutcome::Superseded { .. })
                && task.last_failure().is_some_and(|failure| failure.kind == ErrorKind::Cleanup)
            {
                return Ok(Some(ActionOutcome::CannotContinue(SUPERSEDED_SAGA.to_owned())));
            }
            // The store refuses a superseded dead letter again, and only then discards it.
            let discards = matches!(refusal, ActionOutcome::Superseded { discarded: true, .. });
            return Ok((!discards).then_some(refusal));
        }

        let cancels = self.mode == RequeueMode::Cancel;
        let mode = match task.status {
            Status::Succeeded if cancels => {
                return Ok(Some(ActionOutcome::CannotContinue(NOTHING_TO_COMPENSATE.to_owned())));
            }
            Status::Succeeded if self.mode == RequeueMode::SkipFailed => {
                return Ok(Some(ActionOutcome::CannotContinue(NOTHING_TO_SKIP.to_owned())));
            }
            Status::Succeeded => RequeueMode::Restart,
            _ => self.mode,
        };
        let Survey {
            effects,
            has_unfinished_steps,
            failed_holder,
            compensated,
            saga_conflict,
            has_next_round,
            continues_cleanups,
            has_passed_pivot,
        } = Survey::read(store, task, mode).await?;
        if has_unfinished_steps {
            return Ok(Some(ActionOutcome::HasSteps));
        }
        if cancels && has_passed_pivot && !continues_cleanups {
            return Ok(Some(ActionOutcome::TooLate));
        }
        if (cancels && task.policy.workflow || continues_cleanups) && self.new_arguments(task).is_some() {
            return Ok(Some(ActionOutcome::CannotContinue(UNDOES_OTHER_WORK.to_owned())));
        }
        if let Some(conflict) = saga_conflict {
            return Ok(Some(ActionOutcome::CannotContinue(conflict)));
        }
        // The next round must not run after a later call, but the store does not know of that round.
        if mode == RequeueMode::SkipFailed
            && has_next_round
            && let Some(refusal) = self.refusal_of_store(target, TaskAction::requeue(RequeueFrom::Unsuccessful)).await?
        {
            return Ok(Some(refusal));
        }
        if let Some(workflow) = compensated {
            return Ok(Some(ActionOutcome::CannotContinue(never_resumes(&task.id, &workflow))));
        }
        // Other arguments may give the step another key.
        if let Some(Record { id, task, parent, .. }) = failed_holder.filter(|_| self.payload.is_none()) {
            let or_parent = parent.map(|parent| format!(" or its workflow {parent}")).unwrap_or_default();
            return Ok(Some(ActionOutcome::CannotContinue(format!(
                "the step `{task}` would again share the failure of task {id}, which holds its key; if that task should run, \
                 first requeue it{or_parent}"
            ))));
        }
        if matches!(mode, RequeueMode::Continue | RequeueMode::Cancel)
            && let Some(obstacle) = self.obstacle(task).await?
        {
            return Ok(Some(ActionOutcome::CannotContinue(obstacle)));
        }
        let is_confirmed = effects.iter().all(|effect| self.guard.confirmed.contains(&effect.confirmation()));
        Ok((!is_confirmed).then(|| ActionOutcome::Unconfirmed(effects.into_iter().collect())))
    }

    async fn refusal_of_store(&self, target: &Target, action: TaskAction) -> Result<Option<ActionOutcome>, StoreError> {
        let dry_run = ActionRequest { targets: vec![target.clone()], action, dry_run: true, ..self.request.clone() };
        Ok(self.client.store().act(dry_run).await?.pop().filter(|outcome| !outcome.is_applied()))
    }

    fn new_arguments(&self, task: &Record) -> Option<&Bytes> {
        self.payload.as_ref().filter(|payload| **payload != task.payload)
    }

    /// Tries the requeue with this program's function, and returns why the workflow would not continue.
    async fn obstacle(&self, task: &Record) -> Result<Option<String>, StoreError> {
        let function = self.guard.function(&task.task);
        let arguments = self.new_arguments(task);
        if function.is_none() && arguments.is_none() {
            return Ok(None);
        }
        let Some(history) = self.client.requeued_history(task, arguments, self.mode == RequeueMode::Cancel).await?
        else {
            return Ok(None);
        };
        let Some((function, runtime)) =
            function.zip(self.runtime.get_or_init(|| Runtime::new(0, Host::Check).ok()).as_ref())
        else {
            let remedy = "only a program with the workflow's function can check new arguments against its history; requeue it there";
            return Ok(arguments.map(|_| remedy.to_owned()));
        };

        Ok(match self.client.scope(function.replay(history, runtime)).await {
            Ok(forecast) => forecast.fails.then(|| {
                "its function would fail again before running any step; correct its arguments, requeue it with a version of the \
                 program that fixes the cause, or restart it"
                    .to_owned()
            }),
            // With the same arguments, the workers may have a version that can replay it.
            Err(error) => arguments.map(|_| format!("the new arguments do not fit its history: {error}")),
        })
    }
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
