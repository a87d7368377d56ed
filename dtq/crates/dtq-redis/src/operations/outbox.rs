//! The rows of outboxes, and their receipts.

use dtq_core::store::{OutboxRow, RECEIPT_RETENTION, RELEASED_RECEIPT_RETENTION, RelayOutcome, Result};
use dtq_core::types::QueueName;
use serde_json::{Value, json};

use super::calls::{self, Call, Item};
use super::enqueue;
use crate::RedisStore;
use crate::library::LIBRARY;
use crate::protocol::{Fields, Request};
use crate::task_format::{self, millis};

pub(super) async fn relay(store: &RedisStore, queue: &QueueName, rows: &[OutboxRow]) -> Result<Vec<RelayOutcome>> {
    let size = |row: &OutboxRow| row.task.as_ref().map_or(0, |task| task.payload.len());
    let items = rows.iter().enumerate().map(|(index, row)| Item { index, queue, once: None, bytes: size(row) });

    let mut outcomes = Vec::with_capacity(rows.len());
    for call in calls::split(items) {
        outcomes.extend(send(store, rows, &call).await?);
    }
    Ok(outcomes)
}

async fn send(store: &RedisStore, rows: &[OutboxRow], call: &Call<'_>) -> Result<Vec<RelayOutcome>> {
    let rows = call.items.iter().map(|&index| &rows[index]);
    // Only a task creates its queue.
    let has_tasks = rows.clone().any(|row| row.task.is_some());
    if has_tasks {
        enqueue::index_queue_once(store, call.queue).await?;
    }

    let mut request = store.request(&LIBRARY.relay, call.queue);
    let rows = Value::from_iter(rows.map(|row| attach_row(&mut request, row)));
    let request = request.with(json!({ "retention": millis(RECEIPT_RETENTION), "rows": rows }));

    let reply = request.send(&store.replicated).await?;
    if reply.fields().flag("is_new_queue") && has_tasks {
        // The server may have lost its data, including the index, since this handle indexed the queue.
        enqueue::index_queue(store, call.queue).await.map_err(enqueue::partially_applied)?;
    }
    reply.read("the outcomes", |reply| reply.objects("rows").map(|row| outcome(call.queue, row)).collect())
}

fn attach_row(request: &mut Request, OutboxRow { token, task }: &OutboxRow) -> Value {
    let mut row = json!({ "token": token });
    if let Some(task) = task {
        let (options, how) = task_format::enqueue_arguments(task);
        row["task"] = request.attach_task(task, &options, &how);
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

pub(super) async fn release_receipts(store: &RedisStore, queue: &QueueName, tokens: &[String]) -> Result<()> {
    let fields = json!({ "tokens": tokens, "retention": millis(RELEASED_RECEIPT_RETENTION) });
    let request = store.request(&LIBRARY.release_receipts, queue).with(fields);
    enqueue::repeat_once(|| request.send(&store.router)).await.map(drop)
}

pub(super) async fn identity(store: &RedisStore, proposed: Option<&str>) -> Result<Option<String>> {
    let request = store.fleet_request(&LIBRARY.identity).with(json!({ "proposed": proposed }));
    request.send(&store.router).await?.read("the id of the store", |reply| Some(reply.get("id")))
}
