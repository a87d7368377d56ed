//! Reads the rows that the store has yet to accept, for `tasks --check`.

use std::time::Duration;

use dtq_core::types::task_error::BoxError;
use dtq_core::types::{NewTask, QueueName};

use super::resolve::{ResolveError, Resolver};
use super::table::{DueRow, Outbox};
use crate::client::Client;
use crate::registry::Registry;

impl Outbox {
    /// Calls `visit` for each row that the store has not accepted, with its token, its queue, its task's name, and the
    /// task or the reason why it is invalid. Leaves out the invalid rows that are already failing, because `doctor`
    /// reports them.
    pub async fn visit_pending_rows(
        &self,
        client: &Client,
        registry: &Registry,
        mut visit: impl FnMut(String, QueueName, String, Result<NewTask, String>),
    ) -> Result<(), BoxError> {
        let mut after = i64::MIN;
        loop {
            let rows = self.read_pending(after, client.limits().max_payload).await?;
            let Some(last) = rows.last() else { return Ok(()) };
            after = last.state.seq;

            let mut resolver = Resolver::new(client, registry);
            for DueRow { state, queue, content } in rows {
                let Ok(queue) = QueueName::new(&queue) else { continue };
                let task = match resolver.resolve(&queue, &content, Duration::ZERO).await {
                    Ok(task) => Ok(task),
                    Err(ResolveError::Invalid(_)) if state.error.is_some() => continue,
                    Err(ResolveError::Invalid(reason)) => Err(reason),
                    Err(ResolveError::Store(error)) => return Err(error.into()),
                };
                let name = content.map(|content| content.name).unwrap_or_default();
                visit(state.token, queue, name, task);
            }
        }
    }
}
