//! The rows of outboxes, and their receipts.

use dtq_core::store::{
    HistoryEntry, OutboxRow, RECEIPT_RETENTION, RELEASED_RECEIPT_RETENTION, RelayOutcome, Result, RowAction,
    WorkflowRef,
};
use dtq_core::types::QueueName;
use serde_json::{Value, json};

use super::calls::{self, Call, Item};
use super::{enqueue, workflows};
use crate::RedisStore;
use crate::library::LIBRARY;
use crate::protocol::{Fields, Request};
use crate::task_format::{self, millis};

pub(super) async fn relay(store: &RedisStore, queue: &QueueName, rows: &[OutboxRow]) -> Result<Vec<RelayOutcome>> {
    let size = |row: &OutboxRow| match &row.action {
        RowAction::Enqueue(task) => task.payload.len(),
        RowAction::Signal { value, .. } => value.get().len(),
        RowAction::Unknown => 0,
    };
    let items = rows.iter().enumerate().map(|(index, row)| Item { index, queue, once: None, bytes: size(row) });

    let mut outcomes: Vec<RelayOutcome> = Vec::with_capacity(rows.len());
    for call in calls::split(items) {
        let refused = rows.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_refusal());
        let refused: Vec<_> = refused.filter_map(|(row, _)| row.order_key.as_deref()).collect();
        outcomes.extend(send(store, rows, &call, &refused).await?);
    }
    Ok(outcomes)
}

/// `refused`: the order keys of the rows that earlier calls have refused.
async fn send(store: &RedisStore, rows: &[OutboxRow], call: &Call<'_>, refused: &[&str]) -> Result<Vec<RelayOutcome>> {
    let rows = call.items.iter().map(|&index| &rows[index]);
    // Only a task creates its queue.
    let has_tasks = rows.clone().any(|row| matches!(row.action, RowAction::Enqueue(_)));
    if has_tasks {
        enqueue::index_queue_once(store, call.queue).await?;
    }

    let mut request = store.request(&LIBRARY.relay, call.queue);
    let rows = Value::from_iter(rows.map(|row| attach_row(&mut request, row)));
    let request = request.with(json!({ "retention": millis(RECEIPT_RETENTION), "refused": refused, "rows": rows }));

    let reply = request.send(&store.replicated).await?;
    if reply.fields().flag("is_new_queue") && has_tasks {
        // The server may have lost its data, including the index, since this handle indexed the queue.
        enqueue::index_queue(store, call.queue).await.map_err(enqueue::partially_applied)?;
    }
    reply.read("the outcomes", |reply| reply.objects("rows").map(|row| outcome(call.queue, row)).collect())
}

fn attach_row(request: &mut Request, OutboxRow { token, action, order_key }: &OutboxRow) -> Value {
    let mut row = json!({ "token": token, "order_key": order_key });
    match action {
        RowAction::Enqueue(task) => {
            let (options, how) = task_format::enqueue_arguments(task);
            row["task"] = request.attach_task(task, &options, &how);
            row["expires"] = task.expires_on_arrival().into();
        }
        RowAction::Signal { workflow, name, value, age } => {
            let workflow = match workflow {
                WorkflowRef::Id(id) => json!({ "id": task_format::local_id(id) }),
                WorkflowRef::Key { names, key } => json!({ "names": names, "key": key }),
            };
            let entry =
                workflows::attach_entry(request, &HistoryEntry::Signal { name: name.clone(), value: value.clone() });
            row["signal"] = json!({ "workflow": workflow, "entry": entry, "age": millis(*age) });
        }
        RowAction::Unknown => {}
    }
    row
}

fn outcome(queue: &QueueName, row: Fields<'_>) -> Option<RelayOutcome> {
    if let Some(age) = row.duration("receipt_age") {
        Some(RelayOutcome::Repeated { age })
    } else if let Some(line) = row.text("task") {
        enqueue::read(queue, line).map(RelayOutcome::Enqueue)
    } else if let Some(word) = row.text("signal") {
        workflows::read_signal_outcome(word).map(RelayOutcome::Signal)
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
