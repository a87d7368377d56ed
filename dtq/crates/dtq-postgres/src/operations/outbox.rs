//! The client's side of outbox.sql.

use std::time::Duration;

use async_trait::async_trait;
use dtq_core::store::{OutboxRow, OutboxStore, RelayOutcome, Result, RowAction};
use dtq_core::types::QueueName;
use serde::Deserialize;

use super::enqueue::{self, call_json};
use crate::PostgresStore;
use crate::json::object;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    /// With the age of the receipt in milliseconds.
    Repeated(u64),
    Enqueue(enqueue::Outcome),
    NotApplied,
}

#[async_trait]
impl OutboxStore for PostgresStore {
    async fn relay(&self, queue: &QueueName, rows: Vec<OutboxRow>) -> Result<Vec<RelayOutcome>> {
        let (mut request, mut payloads) = (Vec::new(), Vec::new());
        for OutboxRow { token, action, order_key } in &rows {
            let task = match action {
                RowAction::Enqueue(task) => Some(&**task),
                RowAction::Signal { .. } => return self.unsupported("workflows"),
                RowAction::Unknown => None,
            };
            request.push(object! { "token": token, "order_key": order_key, "call": task.map(call_json) });
            payloads.push(task.map(|task| &task.payload));
        }
        let read = |outcome| match outcome {
            Outcome::Repeated(age) => RelayOutcome::Repeated { age: Duration::from_millis(age) },
            Outcome::Enqueue(outcome) => RelayOutcome::Enqueue(outcome.in_queue(queue)),
            Outcome::NotApplied => RelayOutcome::NotApplied,
        };
        Ok(self
            .call("relay", request)
            .in_queue(queue)
            .attach(payloads)
            .send::<Vec<_>>()
            .await?
            .into_iter()
            .map(read)
            .collect())
    }

    async fn release_receipts(&self, queue: &QueueName, tokens: Vec<String>) -> Result<()> {
        self.call("release_receipts", tokens).in_queue(queue).send().await
    }

    async fn identity(&self, proposed: &str) -> Result<String> {
        self.call("identity", proposed).send().await
    }
}
