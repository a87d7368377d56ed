//! Keeps an attempt open while its settlement could start work that must not overlap with it.
//!
//! A plain function cannot be stopped, so it may still be running after its attempt has ended. This matters for a step
//! that its workflow may compensate, and for a task that must run alone, for example because it has a unique key or a
//! concurrency limit of 1.

use std::collections::HashMap;
use std::time::Duration;

use dtq_core::internal::sorted_distinct;
use dtq_core::store::StoreError;
use dtq_core::types::{Lease, Record, Status, StepKind, TaskId};
use tokio_util::sync::CancellationToken;

use super::batches::Member;
use crate::task::definition::TaskDef;

use super::executor::Executor;

impl Executor {
    /// Waits for the hanging function of a step, if its settlement could start a compensation or a final step.
    pub(super) async fn wait_if_cleanup_may_follow(&self, lease: &Lease, returned: &CancellationToken) {
        let selects = |step: &Record| {
            step.cancel_requested || matches!(step.step_kind, Some(StepKind::Undoable | StepKind::Pivot))
        };
        tokio::select! {
            biased;
            () = returned.cancelled() => {}
            () = self.worker.abort.cancelled() => {}
            () = self.wait_for_workflow(lease, selects) => {}
        }
    }

    /// Waits while the task is a running step that `selects` accepts, and its workflow has not ended. Callers use this
    /// to keep the attempt open. Otherwise the step's effect could follow its compensation, or its result could be
    /// lost.
    pub(super) async fn wait_for_workflow(&self, lease: &Lease, selects: fn(&Record) -> bool) {
        const INTERVAL: Duration = Duration::from_secs(5);
        let store = self.worker.store();
        let is_needed = || async {
            let Some(step) = store.get(&lease.task_id).await? else { return Ok(false) };
            if !selects(&step) || step.status != Status::Running {
                return Ok(false);
            }
            let Some(workflow) = step.parent else { return Ok(false) };
            Ok(store.get(&workflow).await?.is_some_and(|workflow| !workflow.status.is_terminal()))
        };
        let mut outage = self.worker.outage("check whether a step may be stopped");
        while outage.until_answered(is_needed).await.unwrap_or(false) {
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Waits until a lease is lost, and returns true if its task must run alone. Such a task gets no grace period,
    /// because the next one may be running already.
    pub(super) async fn has_lost_exclusive_lease(
        &self,
        first: &Lease,
        rest_of_batch: &[Member],
        def: &TaskDef,
    ) -> bool {
        let mut leases = vec![first];
        leases.extend(rest_of_batch.iter().map(|member| &member.delivery.lease));
        self.worker.leases.wait_until_one_is_lost(&leases).await;
        let ids: Vec<_> = leases.iter().map(|lease| &lease.task_id).collect();
        self.is_exclusive(&ids, def).await
    }

    /// Returns true if any of the tasks must run alone.
    async fn is_exclusive(&self, ids: &[&TaskId], def: &TaskDef) -> bool {
        if def.is_exclusive() {
            return true;
        }
        let mut outage = self.worker.outage("read the limits of a task");
        outage.until_answered(|| self.is_exclusive_in_store(ids, def)).await.unwrap_or_else(|error| {
            tracing::warn!(id = %ids[0], %error, "limits unknown: assuming that the task must run alone");
            true
        })
    }

    /// Waits for a hanging function if any of its tasks must run alone, because a settlement would let the next task
    /// start.
    pub(super) async fn wait_if_exclusive(&self, ids: &[&TaskId], def: &TaskDef, returned: &CancellationToken) {
        tokio::select! {
            biased;
            () = returned.cancelled() => {}
            () = self.worker.abort.cancelled() => {}
            // If the result is true, this branch is disabled and the other two keep waiting.
            false = self.is_exclusive(ids, def) => {}
        }
    }

    /// Returns true if any of the tasks has a concurrency limit of 1 or a unique key.
    async fn is_exclusive_in_store(&self, ids: &[&TaskId], def: &TaskDef) -> Result<bool, StoreError> {
        let store = self.worker.store();
        let mut by_queue = HashMap::new();
        for queue in sorted_distinct(ids.iter().map(|id| id.queue())) {
            let limits = store.limits(queue).await?;
            if limits.concurrency == Some(1)
                || limits.tasks.iter().any(|limit| def.has_name(&limit.task) && limit.concurrency().bound() == Some(1))
            {
                return Ok(true);
            }
            by_queue.insert(queue, limits);
        }
        for id in ids {
            let Some(record) = store.get(id).await? else { continue };
            if record.unique_key.is_some() {
                return Ok(true);
            }
            let Some(group) = record.group else { continue };
            let mut own = self.worker.client.queue(id.queue()).group(group).overrides().await?.unwrap_or_default();
            // A pause would hide the limit, and may end while the function still runs.
            own.paused = None;
            if by_queue[id.queue()].in_group(&record.task, &own).concurrency == Some(1) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
