//! Relays an outbox for a test, without waiting.

use std::time::Duration;

use dtq_core::store::{EnqueueOutcome, RelayOutcome};
use dtq_core::types::NewTask;
use dtq_core::types::task_error::BoxError;

use super::delivery::{self, Accepted, Answered};
use super::table::Outbox;
use crate::client::Client;
use crate::registry::Registry;

impl Outbox {
    /// Relays all due rows as if they had just been inserted, and deletes them at once. Calls `record` for each task.
    /// Returns the errors of the rows that are left.
    pub(crate) async fn relay_for_test(
        &self,
        client: &Client,
        registry: &Registry,
        mut record: impl FnMut(NewTask, &EnqueueOutcome),
    ) -> Result<Vec<String>, BoxError> {
        loop {
            let mut rows = self.read_due(&[], client.limits().max_payload).await?.rows;
            for row in &mut rows {
                row.state.age = Duration::ZERO;
            }
            let (queues, mut answered) = delivery::by_queue(rows);
            for (queue, rows) in queues {
                answered.extend(delivery::deliver(client, registry, &queue, rows).await?);
            }

            let mut tokens = Vec::new();
            let mut errors = Vec::new();
            for Answered { row, result } in answered {
                match result {
                    Ok(accepted) => {
                        if let Accepted { task: Some(task), outcome: RelayOutcome::Enqueue(outcome), .. } = accepted {
                            record(task, &outcome);
                        }
                        tokens.push(row.token);
                    }
                    Err(reason) => errors.push(row.error_text(&reason)),
                }
            }
            if self.delete(&Vec::from_iter(tokens.iter().map(String::as_str))).await?.is_empty() {
                return Ok(errors);
            }
        }
    }
}
