//! The client's side of history.sql, advance.sql and cancellation.sql.

use std::collections::BTreeSet;

use async_trait::async_trait;
use bytes::Bytes;
use dtq_core::internal::codec;
use dtq_core::store::{
    AdvanceRequest, BATCH, CancelStepsRequest, History, HistoryCursor, HistoryEntry, KeptStep, Result, SignalOutcome,
    SignalRequest, WorkflowStore,
};
use dtq_core::types::{Lease, NewTask, QueueName, TaskId, Timestamp, WorkflowStep};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use super::claim::lease_json;
use super::enqueue::{call_json, fingerprint, has_key_or_order};
use super::settle::cancel_reason;
use crate::PostgresStore;
use crate::json::{Time, bigint, merge, object};

/// The result of `read_history`. The entries are attachments.
#[derive(Deserialize)]
struct StoredHistory {
    now: Time,
    times: Vec<Time>,
    end: HistoryCursor,
    writes: u64,
    wakes: u64,
    signals: u64,
}

#[derive(Serialize, Deserialize)]
struct UnfinishedStep {
    number: u32,
    position: i64,
    task: TaskId,
    is_running: bool,
}

#[derive(Deserialize)]
struct StoredKeptStep {
    id: TaskId,
    finished_at: Time,
    workflow: String,
    number: u32,
}

impl PostgresStore {
    async fn read_steps(&self, workflow: &TaskId, numbers: Option<&[u32]>) -> Result<Vec<UnfinishedStep>> {
        self.call("unfinished_steps", object! { "workflow": workflow, "numbers": numbers.map(BTreeSet::from_iter) })
            .send()
            .await
    }
}

#[async_trait]
impl WorkflowStore for PostgresStore {
    async fn history(&self, workflow: &TaskId, after: &HistoryCursor) -> Result<History> {
        let call = self.call("history", object! { "workflow": workflow, "after": after });
        let (StoredHistory { now, times, end, writes, wakes, signals }, mut texts) =
            call.send_for_attachments().await?;
        let read =
            |at: Time| (at.into(), HistoryEntry::read(&String::from_utf8_lossy(&texts.take().unwrap_or_default())));
        Ok(History { entries: times.into_iter().map(read).collect(), end, now: now.into(), writes, wakes, signals })
    }

    async fn advance(&self, advance: AdvanceRequest) -> Result<bool> {
        let AdvanceRequest { lease, tasks, .. } = &advance;
        let previous_queues = tasks.iter().filter_map(|task| Some(task.step.as_ref()?.previous.as_ref()?.queue()));
        let progress = object! {
            "read": advance.read,
            "writes": bigint(advance.writes),
            "handled_signals": bigint(advance.handled_signals),
            "has_unreadable_signals": advance.has_unreadable_signals,
            "unless_cancelled": advance.unless_cancelled,
            "milestone": advance.milestone,
        };
        let request =
            merge(lease_with_queues(lease, tasks.iter().map(|task| &task.queue).chain(previous_queues)), progress);

        // The store expects the new arguments or NULL, the new entry, and then either the entries that a replacement keeps or
        // the payloads of the tasks.
        let mut attachments = vec![encode(&HistoryEntry::Worker(advance.entry.clone()))];
        let arguments = advance.replace.as_ref().and_then(|new| new.payload.as_ref());
        let changes = if let Some(new) = &advance.replace {
            attachments.extend(new.kept.iter().map(|(_, entry)| encode(entry)));
            // The new entry comes first, and the store gives it the current time.
            let times: Value = [None].into_iter().chain(new.kept.iter().map(|(at, _)| Some(at.as_millis()))).collect();
            let fields = object! { "replacement_times": times };
            match arguments {
                Some(payload) => merge(fields, fingerprint(payload)),
                None => fields,
            }
        } else {
            attachments.extend(tasks.iter().map(|task| task.payload.clone()));
            let batches =
                tasks.chunk_by(|one, next| one.queue == next.queue && is_plain_step(one) && is_plain_step(next));
            object! { "batches": Value::from_iter(batches.map(batch_json)) }
        };
        let call = self.call("advance", merge(request, changes)).in_queue(lease.task_id.queue());
        call.attach([arguments].into_iter().chain(attachments.iter().map(Some))).send().await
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

    async fn signal(&self, signal: SignalRequest) -> Result<SignalOutcome> {
        let SignalRequest { workflow, id, name, value } = signal;
        let call = self.call("signal", object! { "workflow": workflow, "id": id }).in_queue(workflow.queue());
        call.attach([Some(&signal_entry(name, value))]).send().await
    }

    async fn with_unreadable_signals(&self, queue: &QueueName, limit: usize) -> Result<Vec<TaskId>> {
        self.call("with_unreadable_signals", bigint(limit)).in_queue(queue).send().await
    }

    async fn due_kept_steps(&self, queue: &QueueName) -> Result<Vec<KeptStep>> {
        // If the id of its workflow is damaged, a step is kept for the full time.
        let read = |StoredKeptStep { id, finished_at, workflow, number }| {
            Some(KeptStep { id, finished_at: finished_at.into(), workflow: workflow.parse().ok()?, number })
        };
        let stored: Vec<_> = self.call("due_kept_steps", ()).in_queue(queue).send().await?;
        Ok(stored.into_iter().filter_map(read).collect())
    }

    async fn delete_kept_steps(&self, queue: &QueueName, steps: Vec<KeptStep>) -> Result<()> {
        let steps: Value =
            steps.iter().map(|step| object! { "id": step.id, "finished_at": step.finished_at.as_millis() }).collect();
        self.call("delete_kept_steps", steps).in_queue(queue).send().await
    }
}

fn encode(entry: &HistoryEntry) -> Bytes {
    codec::json(entry).into()
}

pub(super) fn signal_entry(name: String, value: Box<RawValue>) -> Bytes {
    encode(&HistoryEntry::Signal { name, value })
}

/// Returns the lease of a workflow, with the further queues that a call must lock. `also_lock_all` needs them sorted.
fn lease_with_queues<'a>(lease: &Lease, queues: impl Iterator<Item = &'a QueueName>) -> Value {
    let others: BTreeSet<_> = queues.filter(|queue| *queue != lease.task_id.queue()).collect();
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
    }
}
