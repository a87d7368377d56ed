//! The client's side of outbox.sql.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dtq_core::store::{OutboxRow, OutboxStore, RelayOutcome, Result, RowAction, SignalOutcome, WorkflowRef};
use dtq_core::types::QueueName;
use serde::Deserialize;
use serde_json::Value;

use super::enqueue::{self, call_json};
use super::workflows::signal_entry;
use crate::PostgresStore;
use crate::json::{merge, millis, object};

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    /// With the age of the receipt in milliseconds.
    Repeated(u64),
    Enqueue(enqueue::Outcome),
    Signal(SignalOutcome),
    NotApplied,
}

#[async_trait]
impl OutboxStore for PostgresStore {
    async fn relay(&self, queue: &QueueName, rows: Vec<OutboxRow>) -> Result<Vec<RelayOutcome>> {
        let mut request = Vec::new();
        let mut payloads = Vec::new();
        for OutboxRow { token, action, order_key } in rows {
            let (action, payload) = action_json(action);
            request.push(merge(object! { "token": token, "order_key": order_key }, action));
            payloads.push(payload);
        }
        let read = |outcome| match outcome {
            Outcome::Repeated(age) => RelayOutcome::Repeated { age: Duration::from_millis(age) },
            Outcome::Enqueue(outcome) => RelayOutcome::Enqueue(outcome.in_queue(queue)),
            Outcome::Signal(outcome) => RelayOutcome::Signal(outcome),
            Outcome::NotApplied => RelayOutcome::NotApplied,
        };
        let call = self.call("relay", request).in_queue(queue).attach(payloads.iter().map(Option::as_ref));
        let outcomes: Vec<Outcome> = call.send().await?;
        Ok(outcomes.into_iter().map(read).collect())
    }

    async fn release_receipts(&self, queue: &QueueName, tokens: Vec<String>) -> Result<()> {
        self.call("release_receipts", tokens).in_queue(queue).send().await
    }

    async fn identity(&self, proposed: Option<&str>) -> Result<Option<String>> {
        self.call("identity", proposed).send().await
    }
}

/// Returns the fields of a row that say what it does, and its attachment.
fn action_json(action: RowAction) -> (Value, Option<Bytes>) {
    match action {
        RowAction::Enqueue(task) => (object! { "call": call_json(&task) }, Some(task.payload)),
        RowAction::Signal { workflow, name, value, age } => {
            let signal = match workflow {
                WorkflowRef::Id(id) => object! { "id": id, "age_ms": millis(age) },
                WorkflowRef::Key { names, key } => object! { "names": names, "key": key, "age_ms": millis(age) },
            };
            (object! { "signal": signal }, Some(signal_entry(name, value)))
        }
        RowAction::Unknown => (object! {}, None),
    }
}
