//! The client's side of outbox.sql.

use std::time::Duration;

use async_trait::async_trait;
use dtq_core::store::{OutboxRow, OutboxStore, RelayOutcome, Result};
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
        let to_json = |row: &OutboxRow| object! { "token": row.token, "call": row.task.as_ref().map(call_json) };
        let request: Vec<_> = rows.iter().map(to_json).collect();
        let payloads = rows.iter().map(|row| row.task.as_ref().map(|task| &task.payload));
        let read = |outcome| match outcome {
            Outcome::Repeated(age) => RelayOutcome::Repeated { age: Duration::from_millis(age) },
            Outcome::Enqueue(outcome) => RelayOutcome::Enqueue(outcome.in_queue(queue)),
            Outcome::NotApplied => RelayOutcome::NotApplied,
        };
        let call = self.call("relay", request).in_queue(queue).attach(payloads);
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
