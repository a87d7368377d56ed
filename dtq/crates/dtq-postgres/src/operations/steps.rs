//! The client's side of advance.sql and cancellation.sql.

use async_trait::async_trait;
use dtq_core::internal::sorted_distinct;
use dtq_core::store::remote::{cancel_reason, encode_entry};
use dtq_core::store::{AdvanceRequest, BATCH, CancelStepsRequest, HistoryEntry, Result, Settlement, StepStore};
use dtq_core::types::{Lease, NewTask, QueueName, TaskId, Timestamp, WorkflowStep, stored_secrets};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::claim::{concerns_others, lease_json};
use super::enqueue::{call_json, has_key_or_order};
use super::settle::settlement_json;
use crate::PostgresStore;
use crate::json::{bigint, merge, object};
use crate::sharing::SharedCall;

#[derive(Serialize, Deserialize)]
struct UnfinishedStep {
    number: u32,
    position: i64,
    task: TaskId,
    is_running: bool,
}

impl PostgresStore {
    async fn read_steps(&self, workflow: &TaskId, numbers: Option<&[u32]>) -> Result<Vec<UnfinishedStep>> {
        self.call("unfinished_steps", object! { "workflow": workflow, "numbers": numbers.map(sorted_distinct) })
            .send()
            .await
    }

    async fn send_advance(&self, advance: AdvanceRequest, settlement: Option<&Settlement>) -> Result<bool> {
        let AdvanceRequest { lease, tasks, .. } = &advance;
        let previous_queues = tasks.iter().filter_map(|task| Some(task.step.as_ref()?.previous.as_ref()?.queue()));
        let only_appends = tasks.is_empty() && advance.replace.is_none() && advance.milestone.is_none();
        let progress = object! {
            "locks": !only_appends || settlement.is_some() || concerns_others(lease),
            "settlement": settlement.map(settlement_json),
            "read": advance.read,
            "writes": bigint(advance.writes),
            "handled_signals": bigint(advance.handled_signals),
            "closes_after": advance.closes_after.map(bigint),
            "has_unreadable_signals": advance.has_unreadable_signals,
            "awaited_signals": advance.awaited_signals,
            "unless_cancelled": advance.unless_cancelled,
            "milestone": advance.milestone,
        };
        let request =
            merge(lease_with_queues(lease, tasks.iter().map(|task| &task.queue).chain(previous_queues)), progress);

        // The store expects the new arguments or NULL, the new entry, and then either the entries that a replacement
        // keeps or the payloads of the tasks.
        let mut attachments = vec![encode_entry(&HistoryEntry::Worker(advance.entry.clone()))];
        let arguments = advance.replace.as_ref().and_then(|new| new.payload.as_ref());
        let changes = if let Some(new) = &advance.replace {
            attachments.extend(new.kept.iter().map(|(_, entry)| encode_entry(entry)));
            // The new entry comes first, and the store gives it the current time.
            let times: Value = [None].into_iter().chain(new.kept.iter().map(|(at, _)| Some(at.as_millis()))).collect();
            let fields = object! { "replacement_times": times };
            match arguments {
                Some(payload) => merge(fields, object! { "has_secrets": stored_secrets::any(payload) }),
                None => fields,
            }
        } else {
            attachments.extend(tasks.iter().map(|task| task.payload.clone()));
            let batches =
                tasks.chunk_by(|one, next| one.queue == next.queue && is_plain_step(one) && is_plain_step(next));
            object! { "batches": Value::from_iter(batches.map(batch_json)) }
        };
        let call = SharedCall {
            operation: "advance",
            queue: lease.task_id.queue().clone(),
            request: merge(request, changes).into(),
            attachments: [arguments.cloned()].into_iter().chain(attachments.into_iter().map(Some)).collect(),
        };
        Ok(call.send(self).await?.0 == true)
    }
}

#[async_trait]
impl StepStore for PostgresStore {
    async fn advance(&self, advance: AdvanceRequest) -> Result<bool> {
        self.send_advance(advance, None).await
    }

    async fn advance_and_settle(&self, advance: AdvanceRequest, settlement: &Settlement) -> Result<bool> {
        self.send_advance(advance, Some(settlement)).await
    }

    async fn unfinished_steps(&self, workflow: &TaskId) -> Result<Vec<(u32, TaskId)>> {
        Ok(self.read_steps(workflow, None).await?.into_iter().map(|step| (step.number, step.task)).collect())
    }

    async fn cancel_steps(&self, request: CancelStepsRequest) -> Result<()> {
        let CancelStepsRequest { lease, numbers, reason, mode } = request;
        let mut steps = self.read_steps(&lease.task_id, numbers.as_deref()).await?;
        // The running ones come last, so that no others start in their slots.
        steps.sort_by_key(|step| (step.is_running, step.position));
        for batch in steps.chunks(BATCH) {
            let request = merge(
                lease_with_queues(&lease, batch.iter().map(|step| step.task.queue())),
                object! { "steps": batch, "reason": cancel_reason(&reason), "mode": mode },
            );
            self.call("cancel_steps", request).in_queue(lease.task_id.queue()).send::<()>().await?;
        }
        Ok(())
    }
}

/// Returns the lease of a workflow, with the further queues that a call must lock. `also_lock_all` needs them sorted.
fn lease_with_queues<'a>(lease: &Lease, queues: impl Iterator<Item = &'a QueueName>) -> Value {
    let others = sorted_distinct(queues.filter(|queue| *queue != lease.task_id.queue()));
    merge(lease_json(lease), object! { "other_queues": others })
}

/// Returns true for a step that always gets a new task, which follows no other.
fn is_plain_step(task: &NewTask) -> bool {
    !has_key_or_order(task) && task.awaited_step().is_some_and(|step| step.previous.is_none())
}

fn batch_json(tasks: &[NewTask]) -> Value {
    let call = |task: &NewTask| merge(call_json(task), object! { "is_step": task.awaited_step().is_some() });
    object! {
        "queue": tasks[0].queue,
        "is_plain": is_plain_step(&tasks[0]),
        "calls": Value::from_iter(tasks.iter().map(call)),
        "steps": Value::from_iter(tasks.iter().map(|task| task.step.as_ref().map(step_json))),
    }
}

/// Returns a value of the SQL type `new_step`.
fn step_json(step: &WorkflowStep) -> Value {
    object! {
        "workflow": step.workflow,
        "number": step.number,
        "part": step.part,
        "previous": step.previous,
        "first_after_requeue": step.first_after_requeue,
        "declared_at_ms": step.declared_at.map(Timestamp::as_millis),
        "kind": step.kind,
        "inherits_protection": step.inherits_protection,
        "deadline_ms": step.deadline.map(Timestamp::as_millis),
    }
}
