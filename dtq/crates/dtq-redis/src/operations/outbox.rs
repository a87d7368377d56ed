//! The rows of outboxes, and their receipts.

use async_trait::async_trait;
use dtq_core::store::remote::batches::{self, Batch, Item};
use dtq_core::store::remote::senders::repeat_once;
use dtq_core::store::remote::{Fields, Request, millis};
use dtq_core::store::{
    OutboxRow, OutboxStore, RECEIPT_RETENTION, RELEASED_RECEIPT_RETENTION, RelayOutcome, Result, StoreError,
};
use dtq_core::types::QueueName;
use serde_json::{Value, json};

use super::enqueue;
use crate::{RedisStore, protocol, task_format};

#[async_trait]
impl OutboxStore for RedisStore {
    async fn relay(&self, queue: &QueueName, rows: Vec<OutboxRow>) -> Result<Vec<RelayOutcome>> {
        let size = |row: &OutboxRow| row.task.as_ref().map_or(0, |task| task.payload.len());
        let items = rows.iter().enumerate().map(|(index, row)| Item { index, queue, once: None, bytes: size(row) });

        let mut outcomes = Vec::with_capacity(rows.len());
        for batch in batches::split(items) {
            outcomes.extend(send(self, &rows, &batch).await?);
        }
        Ok(outcomes)
    }

    async fn release_receipts(&self, queue: &QueueName, tokens: Vec<String>) -> Result<()> {
        let fields = json!({ "tokens": tokens, "retention": millis(RELEASED_RECEIPT_RETENTION) });
        let request = Request::in_queue("release_receipts", queue).with(fields);
        repeat_once(|| self.call(&request)).await.map(drop)
    }

    async fn identity(&self, proposed: Option<&str>) -> Result<Option<String>> {
        Ok(self.call(&Request::new("identity").with(json!({ "proposed": proposed }))).await?.fields().get("id"))
    }
}

async fn send(store: &RedisStore, rows: &[OutboxRow], batch: &Batch<'_>) -> Result<Vec<RelayOutcome>> {
    let rows = batch.items.iter().map(|&index| &rows[index]);
    // Only a task creates its queue.
    let has_tasks = rows.clone().any(|row| row.task.is_some());
    if has_tasks {
        enqueue::index_queue_once(store, batch.queue).await?;
    }

    let mut request = Request::in_queue("relay", batch.queue);
    let rows = Value::from_iter(rows.map(|row| attach_row(&mut request, row)));
    let request = request.with(json!({ "retention": millis(RECEIPT_RETENTION), "rows": rows }));

    let reply = protocol::send(&store.replicated, &store.keys, &request).await?;
    if reply.fields().flag("is_new_queue") && has_tasks {
        // The server may have lost its data, including the index, since this handle indexed the queue.
        enqueue::index_queue(store, batch.queue).await.map_err(StoreError::after_partial_success)?;
    }
    reply.read("the outcomes", |reply| reply.list("rows").map(|row| outcome(batch.queue, row)).collect())
}

fn attach_row(request: &mut Request, OutboxRow { token, task }: &OutboxRow) -> Value {
    let mut row = json!({ "token": token });
    if let Some(task) = task {
        let (options, how) = task_format::enqueue_arguments(task);
        row["task"] = protocol::attach_task(request, task, &options, &how);
    }
    row
}

fn outcome(queue: &QueueName, row: Fields<'_>) -> Option<RelayOutcome> {
    if let Some(age) = row.duration("receipt_age") {
        Some(RelayOutcome::Repeated { age })
    } else if let Some(line) = row.text("task") {
        enqueue::read(queue, line).map(RelayOutcome::Enqueue)
    } else {
        Some(RelayOutcome::NotApplied)
    }
}
