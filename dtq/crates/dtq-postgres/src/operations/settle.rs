//! The client's side of settle.sql.

use std::collections::HashSet;

use bytes::Bytes;
use dtq_core::store::remote::{cancel_reason, suspension_kind};
use dtq_core::store::{Result, SettleOutcome, Settlement, StoreError, Suspension, Transition};
use dtq_core::types::{QueueName, Status, Timestamp};
use serde_json::Value;

use super::claim::{concerns_others, lease_json};
use crate::PostgresStore;
use crate::json::{bigint, merge, millis, object};

/// The reply for a settlement that the store has left to the next call.
const SKIPPED: Option<Status> = Some(Status::Running);

impl PostgresStore {
    /// Settles a batch without the queue's lock if it has only plain successes. Those that the store skips are sent
    /// again with the lock.
    pub(super) async fn settle_batch(&self, queue: &QueueName, batch: Vec<&Settlement>) -> Result<Vec<SettleOutcome>> {
        let locks = batch.iter().copied().any(needs_lock) || has_repeats(&batch);
        let mut statuses = self.send_settlements(queue, &batch, locks).await?;
        while statuses.contains(&SKIPPED) {
            let skipped = statuses.iter_mut().zip(batch.iter().copied()).filter(|(status, _)| **status == SKIPPED);
            let (gaps, batch): (Vec<_>, Vec<_>) = skipped.unzip();
            let locks = true;
            let repeated =
                self.send_settlements(queue, &batch, locks).await.map_err(StoreError::after_partial_success)?;
            for (gap, status) in gaps.into_iter().zip(repeated) {
                *gap = status;
            }
        }
        Ok(statuses.into_iter().map(|status| status.map_or(SettleOutcome::Stale, SettleOutcome::Applied)).collect())
    }

    async fn send_settlements(
        &self,
        queue: &QueueName,
        batch: &[&Settlement],
        locks: bool,
    ) -> Result<Vec<Option<Status>>> {
        let settlements: Value = batch.iter().copied().map(settlement_json).collect();
        self.call(
            "settle",
            object! { "locks": locks, "has_repeats": locks && has_repeats(batch), "settlements": settlements },
        )
        .in_queue(queue)
        .attach(batch.iter().copied().map(result_of))
        .send()
        .await
    }
}

/// Returns a value of the SQL type `settlement`.
pub(super) fn settlement_json(settlement: &Settlement) -> Value {
    let Settlement { delivery, transition } = settlement;
    let outcome = match transition {
        Transition::Succeeded { .. } => object! { "outcome": "succeeded" },
        Transition::Retry { delay, .. } => object! { "outcome": "retry", "delay_ms": millis(*delay) },
        Transition::Snooze { delay } => object! { "outcome": "snooze", "delay_ms": millis(*delay) },
        Transition::Postpone { delay, .. } => object! { "outcome": "postpone", "delay_ms": millis(*delay) },
        Transition::RateLimited { delay, .. } => object! { "outcome": "rate_limited", "delay_ms": millis(*delay) },
        Transition::Failed { .. } => object! { "outcome": "failed" },
        Transition::Cancelled { reason } => object! { "outcome": "cancelled", "message": cancel_reason(reason) },
        Transition::Dropped { reason } => object! { "outcome": "dropped", "message": cancel_reason(reason) },
        Transition::Release => object! { "outcome": "release" },
        Transition::Suspend(Suspension { until, wakes, writes, waits_for, kind }) => {
            let suspension = object! {
                "until": until.filter(|until| *until < Timestamp::NEVER).map(Timestamp::as_millis),
                "wakes": bigint(*wakes),
                "writes": bigint(*writes),
                "waits_for": waits_for,
                "kind": suspension_kind(kind),
            };
            object! { "outcome": "suspend", "suspension": suspension }
        }
    };
    let fields = merge(lease_json(&delivery.lease), outcome);
    let Some(failure) = transition.failure() else { return fields };
    let workflow = settlement.is_workflow_failure();
    merge(fields, object! { "kind": failure.kind.as_str(), "message": failure.message, "workflow": workflow })
}

pub(super) fn result_of(settlement: &Settlement) -> Option<&Bytes> {
    if let Transition::Succeeded { result } = &settlement.transition { result.as_ref() } else { None }
}

/// Returns true if a task has several settlements in the batch.
fn has_repeats(batch: &[&Settlement]) -> bool {
    let tasks: HashSet<_> = batch.iter().map(|settlement| &settlement.delivery.lease.task_id).collect();
    tasks.len() < batch.len()
}

fn needs_lock(settlement: &Settlement) -> bool {
    !matches!(settlement.transition, Transition::Succeeded { .. }) || concerns_others(&settlement.delivery.lease)
}
