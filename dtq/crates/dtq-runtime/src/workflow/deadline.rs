//! Keeps steps from starting after the deadline of their workflow.
//!
//! A workflow that reaches its deadline cancels its steps. But after an outage, or while the workflow's queue is
//! paused, a worker can claim a step first. So each step carries the earliest deadline of its workflow and its
//! ancestors, and a worker that claims it later checks here whether the cancellation would have reached it.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::{Store, StoreError};
use dtq_core::types::{Delivery, Record, StepDeadline, TaskId, Timestamp};

use super::descendants::read_journal;
use super::entries::Number;
use super::journal::Journal;

/// Why a step is cancelled.
pub(crate) const REASON: &str = "the timeout of its workflow has passed";

/// Why a step is cancelled at its first claim. The store counts that claim as a start, so the journal looks for this.
pub(crate) const REASON_IF_NEVER_STARTED: &str = "the timeout of its workflow passed before it could start";

/// How long one read of a workflow serves its steps, and how many unused reads are kept.
const MAX_AGE: Duration = Duration::from_secs(1);
const MAX_UNUSED: usize = 64;

/// Whether a task that was claimed after its step's deadline may run.
pub(crate) enum Decision {
    /// The deadline does not apply to the task, although a later one may.
    Exempt { later: Option<Timestamp> },
    /// The deadline applies. `is_first_claim` is true if the task cannot have run.
    TooLate { is_first_claim: bool },
}

/// Checks the late steps of a worker. The steps of a fan-out share one read of their workflow's history.
#[derive(Default)]
pub(crate) struct DeadlineChecker {
    workflows: Mutex<HashMap<TaskId, Arc<tokio::sync::Mutex<Parent>>>>,
}

impl DeadlineChecker {
    pub(crate) async fn check(&self, store: &dyn Store, delivery: &Delivery) -> Result<Decision, StoreError> {
        let exempt = Decision::Exempt { later: None };
        let Some(task) = &store.get(&delivery.lease.task_id).await? else { return Ok(exempt) };
        let Some((workflow, step)) = own_step(task) else { return Ok(exempt) };
        let entry = self.entry(workflow);
        let mut parent = entry.lock().await;
        if !parent.is_current(delivery.claimed_at) {
            *parent = Parent::read(store, workflow).await?;
        }

        let needs_result = |at| parent.awaited.contains(&task.id) && has_started_before(task, at);
        Ok(match parent.deadline {
            Some(at) if at > delivery.claimed_at => Decision::Exempt { later: Some(at) },
            // On a cluster, the clock of the workflow's queue must agree.
            Some(at) if at <= parent.read_at && !needs_result(at) => {
                Decision::TooLate { is_first_claim: step.first_claimed_at.is_none() }
            }
            _ => exempt,
        })
    }

    fn entry(&self, workflow: &TaskId) -> Arc<tokio::sync::Mutex<Parent>> {
        let mut workflows = lock(&self.workflows);
        if workflows.len() > MAX_UNUSED {
            workflows.retain(|_, entry| Arc::strong_count(entry) > 1);
        }
        workflows.entry(workflow.clone()).or_default().clone()
    }
}

/// What a workflow's state means for its steps.
#[derive(Default)]
struct Parent {
    read_at: Timestamp,
    /// The earliest deadline of the workflow and its ancestors that no pivot has lifted.
    deadline: Option<Timestamp>,
    /// The tasks whose results a compensation needs.
    awaited: HashSet<TaskId>,
}

impl Parent {
    async fn read(store: &dyn Store, workflow: &TaskId) -> Result<Self, StoreError> {
        // A pivot that is missing here has ended, so the history, which is read afterwards, has its outcome.
        let steps = store.unfinished_steps(workflow).await?;
        let Some(journal) = read_journal(store, workflow).await? else { return Ok(Self::default()) };
        let inherited = match store.get(workflow).await?.as_ref().and_then(own_step) {
            Some((parent, _)) => Box::pin(Self::read(store, parent)).await?.deadline,
            None => None,
        };
        let mut deadline = journal.recorded_deadline().into_iter().chain(inherited).min();
        if let Some(at) = deadline
            && has_started_pivot(store, &journal, &steps, at).await?
        {
            deadline = None;
        }
        let needed = journal.needed_results();
        let awaited = steps.into_iter().filter(|(number, _)| needed.contains(number)).map(|(_, id)| id).collect();
        Ok(Self { read_at: journal.now, deadline, awaited })
    }

    /// Returns true if this read can decide about a claim. Until the deadline, a pivot can still start.
    fn is_current(&self, claimed_at: Timestamp) -> bool {
        let has_passed_since = self.deadline.is_some_and(|at| self.read_at < at && at <= claimed_at);
        claimed_at < self.read_at.plus(MAX_AGE) && !has_passed_since
    }
}

/// Returns the workflow and the deadline of a step's task, unless another caller needs that task too.
fn own_step(task: &Record) -> Option<(&TaskId, StepDeadline)> {
    task.parent.as_ref().zip(task.step_deadline.filter(|step| !step.has_other_callers))
}

/// Returns true if a pivot of a workflow has succeeded, or has started in time and may still succeed.
async fn has_started_pivot(
    store: &dyn Store,
    journal: &Journal,
    steps: &[(Number, TaskId)],
    deadline: Timestamp,
) -> Result<bool, StoreError> {
    let pivots = journal.running_pivots();
    for (_, id) in steps.iter().filter(|(number, _)| pivots.contains(number)) {
        let Some(pivot) = store.get(id).await?.filter(|pivot| !pivot.status.is_unsuccessful()) else { continue };
        // The workflow must wait for a task that runs for another caller.
        if own_step(&pivot).is_none() || has_started_before(&pivot, deadline) {
            return Ok(true);
        }
    }
    Ok(journal.saga.has_passed_pivot)
}

fn has_started_before(task: &Record, deadline: Timestamp) -> bool {
    let first_claimed_at = task.step_deadline.and_then(|step| step.first_claimed_at);
    first_claimed_at.or(task.started_at).is_some_and(|at| at < deadline)
}
