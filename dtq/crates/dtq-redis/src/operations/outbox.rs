//! The rows of outboxes with their receipts, and the reports of relays.

use std::collections::HashSet;
use std::time::Duration;

use dtq_core::store::{
    HistoryEntry, OutboxRow, RECEIPT_RETENTION, RELEASED_RECEIPT_RETENTION, RelayOutcome, Result, RowAction,
    WorkflowRef,
};
use dtq_core::types::{QueueName, RelayInfo};
use redis::Cmd;

use super::calls::{self, Call, Item};
use super::{enqueue, workflows};
use crate::library::LIBRARY;
use crate::task_format::{self, json, millis};
use crate::{RedisStore, reply};

const RELAY: &str = "relay";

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
        let refused = refused.filter_map(|(row, _)| row.order_key.as_deref()).collect();
        outcomes.extend(send(store, rows, &call, &refused).await?);
    }
    Ok(outcomes)
}

/// `refused`: the order keys of the rows that earlier calls have refused.
async fn send(
    store: &RedisStore,
    rows: &[OutboxRow],
    call: &Call<'_>,
    refused: &HashSet<&str>,
) -> Result<Vec<RelayOutcome>> {
    let rows = call.items.iter().map(|&index| &rows[index]);
    // Only a task creates its queue.
    let has_tasks = rows.clone().any(|row| matches!(row.action, RowAction::Enqueue(_)));
    if has_tasks {
        enqueue::list_queue_once(store, call.queue).await?;
    }

    let mut command = LIBRARY.relay.call_with(&store.keys.root(call.queue), call.bytes);
    command.arg(store.router.options().event_log_size).arg(millis(RECEIPT_RETENTION));
    for OutboxRow { token, action, order_key } in rows {
        let order_key = order_key.as_deref().unwrap_or_default();
        command.arg(token).arg(order_key);
        write_action(&mut command, if refused.contains(order_key) { &RowAction::Unknown } else { action });
    }
    let answer = store.replicated.call(RELAY, &LIBRARY.relay, &command).await?;

    let unexpected = || store.router.corrupt(RELAY, "an unexpected reply");
    let text = reply::text(answer).ok_or_else(unexpected)?;
    let mut lines = text.lines();
    if lines.next() == Some("new") && has_tasks {
        // The server's data may have been deleted.
        enqueue::list_queue(store, call.queue).await.map_err(enqueue::partially_applied)?;
    }
    lines.map(|line| read_outcome(call.queue, line)).collect::<Option<_>>().ok_or_else(unexpected)
}

fn write_action(command: &mut Cmd, action: &RowAction) {
    match action {
        RowAction::Enqueue(task) => {
            let (options, how) = task_format::enqueue_arguments(task);
            command
                .arg("task")
                .arg(task.priority.level())
                .arg(&task.task)
                .arg(options)
                .arg(&*how)
                .arg(&task.payload[..]);
        }
        RowAction::Signal { workflow, name, value, age } => {
            let workflow = match workflow {
                WorkflowRef::Id(id) => serde_json::json!({ "id": task_format::place(id) }),
                WorkflowRef::Key { names, key } => serde_json::json!({ "names": names, "key": key }),
            };
            let entry = HistoryEntry::Signal { name: name.clone(), value: value.clone() };
            command.arg("signal").arg(workflow.to_string()).arg(json(&entry)).arg(millis(*age));
        }
        RowAction::Unknown => {
            command.arg("unknown");
        }
    }
}

fn read_outcome(queue: &QueueName, line: &str) -> Option<RelayOutcome> {
    match line.split_once(' ')? {
        ("repeated", age) => Some(RelayOutcome::Repeated { age: Duration::from_millis(age.parse().ok()?) }),
        ("task", reply) => enqueue::read(queue, reply).map(RelayOutcome::Enqueue),
        ("signal", reply) => workflows::read_signal_outcome(reply).map(RelayOutcome::Signal),
        ("unknown", _) => Some(RelayOutcome::NotApplied),
        _ => None,
    }
}

pub(super) async fn release_receipts(store: &RedisStore, queue: &QueueName, tokens: &[String]) -> Result<()> {
    let mut call = LIBRARY.release_receipts.call(&store.keys.root(queue));
    call.arg(millis(RELEASED_RECEIPT_RETENTION)).arg(tokens);
    enqueue::repeat_once(|| store.router.call("release_receipts", &LIBRARY.release_receipts, &call)).await.map(drop)
}

pub(super) async fn identity(store: &RedisStore, proposed: &str) -> Result<String> {
    const OPERATION: &str = "identity";
    let mut call = LIBRARY.identity.call(&store.keys.fleet());
    let answer = store.router.call(OPERATION, &LIBRARY.identity, call.arg(proposed)).await?;
    reply::text(answer).ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply"))
}

pub(super) async fn report(store: &RedisStore, id: &str, info: Option<&RelayInfo>) -> Result<()> {
    let mut call = LIBRARY.report_relay.call(&store.keys.fleet());
    call.arg(millis(RelayInfo::TTL)).arg(id).arg(info.map(json).unwrap_or_default());
    store.router.call("report_relay", &LIBRARY.report_relay, &call).await.map(drop)
}

pub(super) async fn relays(store: &RedisStore) -> Result<Vec<RelayInfo>> {
    const OPERATION: &str = "relays";
    let mut call = LIBRARY.relays.call(&store.keys.fleet());
    let answer = store.router.call(OPERATION, &LIBRARY.relays, call.arg(millis(RelayInfo::TTL))).await?;
    let mut relays: Vec<RelayInfo> = reply::texts(answer)
        .and_then(|texts| texts.iter().map(|text| serde_json::from_str(text).ok()).collect())
        .ok_or_else(|| store.router.corrupt(OPERATION, "the list of relays cannot be read"))?;
    relays.sort_by(|one, other| one.id.cmp(&other.id));
    Ok(relays)
}
