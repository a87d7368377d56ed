//! The client's side of enqueue.sql.

use std::collections::HashSet;

use dtq_core::store::remote::senders::repeat_once;
use dtq_core::store::{EnqueueOutcome, KeyConflict, QueueFull, Refusal, Result};
use dtq_core::types::{NewTask, Policy, Priority, QueueName, TaskId, Timestamp, UniqueMode, stored_secrets};
use serde::Deserialize;
use serde_json::Value;

use crate::PostgresStore;
use crate::json::{merge, millis, object};

#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum Outcome {
    New(TaskId),
    Duplicate { owner: TaskId, other_arguments: bool, in_progress: bool, conflict: Option<KeyConflict> },
    Full { depth: u64, limit: u32 },
    WouldOvertake,
}

impl PostgresStore {
    pub(super) async fn enqueue_batch(&self, queue: &QueueName, tasks: Vec<&NewTask>) -> Result<Vec<EnqueueOutcome>> {
        let mut seen = HashSet::new();
        let mut calls = Vec::new();
        for task in &tasks {
            // The store looks up the keys of a batch before it inserts any task, so it would miss a duplicate within
            // the batch.
            let mut is_repeated = None;
            for (kind, key) in keys_of(task).into_iter().enumerate() {
                if key.is_some() && !seen.insert((kind, key)) {
                    is_repeated = Some(true);
                }
            }
            calls.push(merge(call_json(task), object! { "is_repeated": is_repeated }));
        }
        let locks = tasks.iter().any(|task| has_key_or_order(task) || task.group.is_some());
        let outcomes = self.senders.send(|sender| {
            let mut request = object! { "locks": locks, "calls": calls, "sender": sender.name, "number": sender.call };
            repeat_once(move || {
                let call = self.call_with("enqueue", &request).in_queue(queue);
                request["is_copy"] = true.into();
                call.attach(tasks.iter().map(|task| Some(&task.payload))).send::<Vec<Outcome>>()
            })
        });
        Ok(outcomes.await?.into_iter().map(|outcome| outcome.in_queue(queue)).collect())
    }
}

impl Outcome {
    pub(super) fn in_queue(self, queue: &QueueName) -> EnqueueOutcome {
        match self {
            Self::New(id) => EnqueueOutcome::New(id),
            Self::Duplicate { owner, other_arguments, in_progress, conflict } => {
                EnqueueOutcome::of_key(owner, other_arguments, in_progress, conflict)
            }
            Self::WouldOvertake => EnqueueOutcome::Refused(Refusal::WouldOvertake),
            Self::Full { depth, limit } => {
                EnqueueOutcome::Refused(Refusal::Full(QueueFull { queue: queue.clone(), depth, limit }))
            }
        }
    }
}

fn keys_of(task: &NewTask) -> [Option<&str>; 2] {
    let idempotency_key = task.idempotency.as_ref().map(|idempotency| idempotency.key.as_str());
    let unique_key = task.unique.as_ref().map(|unique| unique.key.as_str());
    [idempotency_key, unique_key]
}

/// Returns a value of the SQL type `call`.
pub(super) fn call_json(task: &NewTask) -> Value {
    let on_failure = task.on_failure.as_ref().map(|handler| {
        merge(
            required_fields(&handler.task, handler.priority, &handler.policy),
            object! { "argument": handler.argument },
        )
    });
    let options = object! {
        "group_name": task.group,
        "metadata": if task.metadata.is_empty() { None } else { Some(&task.metadata) },
        "on_failure": on_failure,
        "schedule": task.schedule,
        "submitter": task.submitter,
        "refusal": task.refusal,
        "delay_ms": task.effective_delay().duration().map(millis),
        "due_at_ms": task.effective_delay().instant().map(Timestamp::as_millis),
        "age_ms": if task.age().is_zero() { None } else { Some(millis(task.age())) },
    };
    let call = merge(required_fields(&task.task, task.priority, &task.policy), options);
    if has_key_or_order(task) { merge(call, key_fields(task)) } else { call }
}

pub(super) fn has_key_or_order(task: &NewTask) -> bool {
    task.idempotency.is_some() || task.unique.is_some() || task.ordered.is_some()
}

fn required_fields(name: &str, priority: Priority, policy: &Policy) -> Value {
    object! {
        "name": name,
        "priority": priority,
        "max_attempts": policy.max_attempts,
        "max_crashes": policy.max_crashes,
        "timeout_ms": policy.timeout.map(millis),
        "retention_ms": millis(policy.retention),
        "ttl_ms": policy.ttl.map(millis),
        "dead_letter": policy.dead_letter,
        "workflow": policy.workflow,
        "keeps_record": policy.keeps_record.then_some(true),
    }
}

/// Returns the fields that a task with a key or an ordered group needs.
fn key_fields(task: &NewTask) -> Value {
    let mode = task.unique.as_ref().map(|unique| unique.mode);
    let ordering = match task.ordered {
        Some(ordered) => Some(if ordered.holds_group() { "hold" } else { "release" }),
        None => task.merge_key().map(|_| "merge"),
    };
    let hashes = task.payload_hashes();
    let others = Vec::from_iter(hashes.others.iter().map(|hash| hash.cast_signed()));
    let keys = object! {
        "ordering": ordering,
        "order_name": task.order_name(),
        "other_hashes": if others.is_empty() { None } else { Some(others) },
        "replaces_failed": task.replaces_failed.then_some(true),
        "idempotency_key": task.idempotency.as_ref().map(|idempotency| &idempotency.key),
        "key_retention_ms": task.idempotency.as_ref().map(|idempotency| millis(idempotency.keep)),
        "unique_key": task.unique.as_ref().map(|unique| &unique.key),
        "unique_period_ms": if let Some(UniqueMode::Period(period)) = mode { Some(millis(period)) } else { None },
        "max_wait_ms":
            if let Some(UniqueMode::Debounce { max_wait, .. }) = mode { Some(millis(max_wait)) } else { None },
    };
    merge(keys, fingerprint(&task.payload, hashes.own))
}

/// Returns the fields by which the store compares arguments.
pub(super) fn fingerprint(payload: &[u8], hash: u64) -> Value {
    object! { "payload_hash": hash.cast_signed(), "has_secrets": stored_secrets::any(payload) }
}
