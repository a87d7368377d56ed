//! Sends actions to the store, and holds back the requeues that a workflow's history forbids.
//!
//! The store checks statuses and keys, but does not interpret histories. So each workflow, and each task that a
//! workflow has waited for, is [checked](Check) here first. Other tasks pass at once.

use std::collections::HashSet;

use dtq_core::internal::boxed;
use dtq_core::store::{
    ActionOutcome, ActionRequest, RequeueFrom, RequeueMode, Store, StoreError, Target, TaskAction, UNREAD_SIGNAL,
};
use dtq_core::types::{ErrorKind, Failure, Metadata, Record, TaskId, TaskSummary};
use futures_util::future::try_join_all;

use crate::workflow::requeue_check::Check;

/// The number of tasks that are examined at the same time.
const CONCURRENT_READS: usize = 16;

const SUPERSEDED_SAGA: &str = "a later call has superseded it, so it cannot go forward; finish its compensations and \
                               final steps with `--cancel`; if only steps in doubt are left, discard it to keep their \
                               effects, or use `--skip-failed` once they have none";

const MAY_BE_COVERED: &str = "an earlier release has stored this run of a schedule, and a later run may have covered \
                              its period; if so, discard it";

const IS_SIGNAL: &str = "it is a signal that its workflow never read, and no function can run it; act on it if it \
                         still matters, then discard it";

const HAS_OTHER_TASK: &str = "its key belongs to another task, which may run too; requeue it by its id, or discard it";

/// Applies an action, and returns the outcome for each target.
///
/// `summaries` are those that a filter has selected, or `None` if the caller has named the ids. They save reading the
/// record of each ordinary task.
pub(super) async fn act(
    store: &dyn Store,
    request: ActionRequest,
    summaries: Option<&[TaskSummary]>,
) -> Result<Vec<ActionOutcome>, StoreError> {
    let ordinary: HashSet<&TaskId> =
        summaries.into_iter().flatten().filter(|task| is_ordinary(task)).map(|task| &task.id).collect();
    let is_requeue = matches!(request.action, TaskAction::Requeue { .. });
    if !is_requeue || request.targets.iter().all(|target| ordinary.contains(&target.id)) {
        return store.act(request).await;
    }
    let is_by_id = summaries.is_none();
    let mut decisions = Vec::with_capacity(request.targets.len());
    for targets in request.targets.chunks(CONCURRENT_READS) {
        let checks: Vec<_> =
            targets.iter().map(|target| boxed(decide(store, &request, target.clone(), &ordinary, is_by_id))).collect();
        decisions.extend(try_join_all(checks).await?);
    }

    let mut targets = Vec::new();
    for decision in &decisions {
        if let Decision::Send(target) = decision {
            targets.push(target.clone());
        }
    }
    let mut store_outcomes = store.act(ActionRequest { targets, ..request }).await?.into_iter();

    // Merges the store's outcomes and the refusals back into the order of the targets.
    let outcomes = decisions.into_iter().filter_map(|decision| match decision {
        Decision::Send(_) => store_outcomes.next(),
        Decision::Refuse(outcome) => Some(outcome),
    });
    Ok(outcomes.collect())
}

/// Returns true if a summary proves that its task needs no check. A task with a key may be shared with a workflow.
fn is_ordinary(task: &TaskSummary) -> bool {
    !task.is_step
        && task.key().is_none()
        && !task.policy.workflow
        && !is_of_old_run(&task.metadata)
        && !is_refused(task.last_failure.as_ref())
}

/// Only 6c1a6c4b has written the schedule into the metadata of its runs.
fn is_of_old_run(metadata: &Metadata) -> bool {
    metadata.get(Metadata::SCHEDULE).is_some()
}

fn is_refused(last_failure: Option<&Failure>) -> bool {
    last_failure.is_some_and(|failure| failure.kind == ErrorKind::Refused)
}

enum Decision {
    /// Pass the target to the store, which can still refuse it.
    Send(Target),
    Refuse(ActionOutcome),
}

async fn decide(
    store: &dyn Store,
    request: &ActionRequest,
    target: Target,
    ordinary: &HashSet<&TaskId>,
    is_by_id: bool,
) -> Result<Decision, StoreError> {
    let TaskAction::Requeue { ref payload, mode, force, .. } = request.action else {
        return Ok(Decision::Send(target));
    };
    if ordinary.contains(&target.id) {
        return Ok(Decision::Send(target));
    }
    let Some(task) = store.get(&target.id).await? else {
        return Ok(Decision::Refuse(ActionOutcome::NotFound));
    };
    if !task.status.is_terminal() {
        return Ok(Decision::Refuse(ActionOutcome::InvalidStatus(task.status)));
    }
    if task.task == UNREAD_SIGNAL {
        return Ok(Decision::Refuse(ActionOutcome::CannotContinue(IS_SIGNAL.to_owned())));
    }
    if !is_by_id && is_refused(task.last_failure()) {
        return Ok(Decision::Refuse(ActionOutcome::CannotContinue(HAS_OTHER_TASK.to_owned())));
    }
    let is_old_run = is_of_old_run(&task.metadata) && task.parent.is_none();
    // A saga that still has something to undo must be able to do that.
    if is_old_run && !force && task.status.is_unsuccessful() && mode.goes_forward() && !has_failed_cleanup(&task) {
        return Ok(Decision::Refuse(ActionOutcome::NeedsForce(MAY_BE_COVERED.to_owned())));
    }
    let involves_workflow = task.policy.workflow || task.parent.is_some() || task.is_shared;
    if !involves_workflow && mode != RequeueMode::SkipFailed {
        return Ok(Decision::Send(target));
    }

    // With `finished_at`, the store refuses the requeue if the task runs and fails again during the check.
    let target = Target { finished_at: target.finished_at.or(task.finished_at), ..target };

    // The dry run comes first. If it passes, all steps have ended, so the history is complete.
    let refusal = match dry_run(store, request, &target, request.action.clone()).await? {
        Some(ActionOutcome::Superseded { .. }) if has_failed_cleanup(&task) => {
            Some(ActionOutcome::CannotContinue(SUPERSEDED_SAGA.to_owned()))
        }
        // The store will refuse the real request too, but only that request discards the dead letter.
        Some(ActionOutcome::Superseded { discarded: true, .. }) => None,
        Some(refusal) => Some(refusal),
        None => {
            let forward = TaskAction::requeue(RequeueFrom::Unsuccessful);
            let superseded = if mode.goes_forward() { None } else { dry_run(store, request, &target, forward).await? };
            Check { store, task: &task, mode, has_new_arguments: payload.is_some(), force, superseded }
                .refusal()
                .await?
        }
    };
    Ok(refusal.map_or(Decision::Send(target), Decision::Refuse))
}

/// Returns the outcome with which the store would refuse an action, if any.
async fn dry_run(
    store: &dyn Store,
    request: &ActionRequest,
    target: &Target,
    action: TaskAction,
) -> Result<Option<ActionOutcome>, StoreError> {
    let dry_run = ActionRequest { targets: vec![target.clone()], action, dry_run: true, ..request.clone() };
    Ok(store.act(dry_run).await?.pop().filter(|outcome| !outcome.is_applied()))
}

fn has_failed_cleanup(task: &Record) -> bool {
    task.last_failure().is_some_and(|failure| failure.kind == ErrorKind::Cleanup)
}
