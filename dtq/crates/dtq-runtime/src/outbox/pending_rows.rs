//! Reads the rows that the store has yet to accept, for `tasks --check`.

use std::time::Duration;

use dtq_core::store::RowAction;
use dtq_core::types::QueueName;
use dtq_core::types::task_error::BoxError;

use super::resolve::{ResolveError, Resolver};
use super::table::{DueRow, Outbox};
use crate::client::Client;
use crate::registry::Registry;

/// A row, as a relay of this program would read it.
pub struct PendingRow {
    pub token: String,
    pub queue: QueueName,
    /// The name of the task or the signal.
    pub name: String,
    /// The error says why the row is invalid.
    pub action: Result<RowAction, String>,
}

impl Outbox {
    /// Calls `visit` for each row that the store has not accepted. Leaves out the invalid rows that are already
    /// failing, because `doctor` reports them.
    pub async fn visit_pending_rows(
        &self,
        client: &Client,
        registry: &Registry,
        mut visit: impl FnMut(PendingRow),
    ) -> Result<(), BoxError> {
        let mut after = i64::MIN;
        loop {
            let rows = self.read_pending(after, client.limits().max_payload).await?;
            let Some(last) = rows.last() else { return Ok(()) };
            after = last.state.seq;

            let mut resolver = Resolver::new(client, registry);
            for DueRow { state, queue, content } in rows {
                let Ok(queue) = QueueName::new(&queue) else { continue };
                let action = match resolver.resolve(&queue, &content, Duration::ZERO).await {
                    Ok(action) => Ok(action),
                    Err(ResolveError::Invalid(_)) if state.error.is_some() => continue,
                    Err(ResolveError::Invalid(reason)) => Err(reason),
                    Err(ResolveError::Store(error)) => return Err(error.into()),
                };
                let name = content.map(|content| content.name).unwrap_or_default();
                visit(PendingRow { token: state.token, queue, name, action });
            }
        }
    }
}
