//! Relays an outbox for a test, without waiting.

use std::error::Error;
use std::time::Duration;

use dtq_core::store::{EnqueueOutcome, RelayOutcome, RowAction};
use dtq_core::types::NewTask;

use super::delivery::{self, Accepted, Answered};
use super::table::{Omit, Outbox};
use crate::client::Client;
use crate::registry::Registry;

/// Relays all due rows as if they had just been inserted, and deletes them at once. Calls `record` for each task. Returns the
/// errors of the rows that are left.
pub(crate) async fn relay_for_test(
    outbox: &Outbox,
    client: &Client,
    registry: &Registry,
    mut record: impl FnMut(NewTask, &EnqueueOutcome),
) -> Result<Vec<String>, Box<dyn Error + Send + Sync>> {
    loop {
        let mut rows = outbox.read_due(&Omit::default(), client.limits().max_payload).await?.rows;
        for row in &mut rows {
            row.state.age = Duration::ZERO;
            row.state.database_time = None;
        }
        let (queues, mut answered) = delivery::by_queue(rows);
        for (queue, rows) in queues {
            answered.extend(delivery::deliver(outbox, client, registry, &queue, rows).await?);
        }

        let mut tokens = Vec::new();
        let mut errors = Vec::new();
        for Answered { row, result } in answered {
            match result {
                Ok(accepted) => {
                    if let Accepted {
                        action: RowAction::Enqueue(task), outcome: RelayOutcome::Enqueue(outcome), ..
                    } = accepted
                    {
                        record(*task, &outcome);
                    }
                    tokens.push(row.token);
                }
                Err(failing) => errors.push(row.error_text(&failing.reason)),
            }
        }
        if outbox.delete(&Vec::from_iter(tokens.iter().map(String::as_str))).await?.is_empty() {
            return Ok(errors);
        }
    }
}
