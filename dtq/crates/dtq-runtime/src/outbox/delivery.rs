//! Sends the rows of one queue to the store.
//!
//! An invalid row is sent too, without a task, because it may have a receipt from its first delivery or from another
//! relay.

use std::collections::BTreeMap;
use std::time::Duration;

use dtq_core::internal::boxed;
use dtq_core::store::{EnqueueOutcome, OutboxRow, Refusal, RelayOutcome, StoreError};
use dtq_core::types::{NewTask, QueueName};
use futures_util::future::BoxFuture;

use super::resolve::{ResolveError, Resolver};
use super::table::{DueRow, RowState};
use crate::client::{Client, enqueue_counts};
use crate::registry::Registry;

/// A row that the store has answered, or that is invalid.
pub(super) struct Answered {
    pub(super) row: RowState,
    /// The error says why the store has no receipt for the row.
    pub(super) result: Result<Accepted, String>,
}

/// A row that has a receipt.
pub(super) struct Accepted {
    pub(super) queue: QueueName,
    #[cfg_attr(not(feature = "sqlite"), allow(dead_code, reason = "`TestApp` records the call"))]
    pub(super) task: Option<NewTask>,
    pub(super) outcome: RelayOutcome,
}

impl Accepted {
    /// Returns the age of the receipt if it existed before this delivery.
    pub(super) const fn earlier_receipt(&self) -> Option<Duration> {
        match self.outcome {
            RelayOutcome::Repeated { age } => Some(age),
            _ => None,
        }
    }
}

/// The rows of each queue, in order.
pub(super) type RowsByQueue = BTreeMap<QueueName, Vec<DueRow>>;

/// Groups rows by queue. Also returns the rows whose queue name is invalid.
pub(super) fn by_queue(mut rows: Vec<DueRow>) -> (RowsByQueue, Vec<Answered>) {
    rows.sort_by_key(|row| row.state.seq);
    let mut queues = RowsByQueue::new();
    let mut invalid = Vec::new();
    for row in rows {
        match QueueName::new(&row.queue) {
            Ok(queue) => queues.entry(queue).or_default().push(row),
            Err(error) => invalid.push(Answered { row: row.state, result: Err(error.to_string()) }),
        }
    }
    (queues, invalid)
}

/// Sends the rows of a queue in order. After an error, they must all be sent again.
pub(super) fn deliver<'a>(
    client: &'a Client,
    registry: &'a Registry,
    queue: &'a QueueName,
    due: Vec<DueRow>,
) -> BoxFuture<'a, Result<Vec<Answered>, StoreError>> {
    boxed(async move {
        let mut resolver = Resolver::new(client, registry);
        let mut resolved = Vec::with_capacity(due.len());
        let mut rows = Vec::with_capacity(due.len());
        for DueRow { state, content, .. } in due {
            let task = match resolver.resolve(queue, &content, state.age).await {
                Ok(task) => Ok(task),
                Err(ResolveError::Invalid(reason)) => Err(reason),
                Err(ResolveError::Store(error)) => return Err(error),
            };
            rows.push(OutboxRow { token: state.token.clone(), task: task.clone().ok() });
            resolved.push((state, task));
        }

        let outcomes = send(client, queue, rows).await?;
        let answers = resolved.into_iter().zip(outcomes).map(|((row, task), outcome)| {
            let result = accept(queue, task, outcome).map_err(|reason| registry.redaction().apply_to(reason));
            Answered { row, result }
        });
        Ok(answers.collect())
    })
}

/// Returns the reply to each row. If the store rejects the batch, sends the rows one by one to find the cause.
async fn send(
    client: &Client,
    queue: &QueueName,
    rows: Vec<OutboxRow>,
) -> Result<Vec<Result<RelayOutcome, String>>, StoreError> {
    match client.store().relay(queue, rows.clone()).await {
        Err(error) if error.is_call_specific() => {}
        outcomes => return Ok(outcomes?.into_iter().map(Ok).collect()),
    }

    let mut outcomes = Vec::with_capacity(rows.len());
    for row in rows {
        outcomes.push(match client.store().relay(queue, vec![row]).await {
            Err(error) if error.is_call_specific() => Err(error.to_string()),
            outcome => Ok(outcome?.pop().unwrap_or(RelayOutcome::NotApplied)),
        });
    }
    Ok(outcomes)
}

/// Counts or logs the outcome of a row that has a receipt. Otherwise returns why it has none.
fn accept(
    queue: &QueueName,
    task: Result<NewTask, String>,
    outcome: Result<RelayOutcome, String>,
) -> Result<Accepted, String> {
    let outcome = outcome?;
    match (&task, &outcome) {
        (_, RelayOutcome::NotApplied) => return Err(task.err().unwrap_or_default()),
        (Ok(task), RelayOutcome::Enqueue(EnqueueOutcome::New(_))) => enqueue_counts::add(task, 1),
        (Ok(task), RelayOutcome::Enqueue(EnqueueOutcome::Refused(Refusal::Key { id, conflict, .. }))) => {
            tracing::warn!(task = task.task, existing = %id, ?conflict,
                "outbox row kept as a dead letter: its key belongs to another task");
        }
        (Ok(task), RelayOutcome::Enqueue(EnqueueOutcome::Existing { id, other_arguments: true, .. })) => {
            tracing::warn!(task = task.task, existing = %id,
                "outbox row skipped: a task with different arguments has its key");
        }
        _ => {}
    }
    Ok(Accepted { queue: queue.clone(), task: task.ok(), outcome })
}
