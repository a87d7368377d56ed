//! Stores new tasks.

use std::borrow::Cow;

use dtq_core::internal::lock;
use dtq_core::store::remote::Request;
use dtq_core::store::remote::batches::{self, Batch, Item};
use dtq_core::store::remote::senders::repeat_once;
use dtq_core::store::{EnqueueOutcome, QueueFull, Refusal, Result, StoreError};
use dtq_core::types::{NewTask, QueueName};
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use redis::Cmd;
use serde_json::json;

use crate::connection::errors::is_out_of_memory;
use crate::library::LIBRARY;
use crate::{RedisStore, reply, task_format};

const OPERATION: &str = "enqueue";
/// The maximum number of concurrent calls.
const CONCURRENT_CALLS: usize = 4;

pub(super) async fn enqueue(store: &RedisStore, tasks: Vec<NewTask>) -> Result<Vec<EnqueueOutcome>> {
    let items = tasks.iter().enumerate();
    let calls = batches::split(items.map(|(index, task)| Item {
        index,
        queue: &task.queue,
        once: None,
        bytes: task.payload.len(),
    }));
    for call in &calls {
        index_queue_once(store, call.queue).await?;
    }

    let mut replies: Vec<Option<EnqueueOutcome>> = tasks.iter().map(|_| None).collect();
    // The calls are sent in order on one connection, without waiting for replies. Only the first call is awaited,
    // because it may have to load the library. Two calls that both load the library could be applied in the wrong
    // order.
    let mut next = calls.iter();
    let mut in_progress = FuturesOrdered::new();
    // Calls that are repeated after a broken connection may overtake each other, which ordered and merged tasks must
    // not.
    let must_keep_order = tasks.iter().any(|task| task.ordered.is_some() || task.merge_key().is_some());
    let concurrent_calls = if must_keep_order { 1 } else { CONCURRENT_CALLS };
    let mut is_first = true;
    loop {
        let limit = if is_first { 1 } else { concurrent_calls };
        let free = limit - in_progress.len();
        in_progress.extend(next.by_ref().take(free).map(|call| send(store, &tasks, call)));
        let Some(answered) = in_progress.next().await else { break };
        // If a later call fails, earlier ones were already applied.
        let answered = if is_first { answered? } else { answered.map_err(StoreError::after_partial_success)? };
        is_first = false;
        for (index, reply) in answered {
            replies[index] = Some(reply);
        }
    }

    drop(in_progress);
    let all: Option<Vec<_>> = replies.into_iter().collect();
    all.ok_or_else(|| store.router.corrupt(OPERATION, "a reply is missing"))
}

/// Calls [`index_queue`], unless this handle has already done so.
pub(super) async fn index_queue_once(store: &RedisStore, queue: &QueueName) -> Result<()> {
    if lock(&store.indexed_queues).contains(queue) {
        return Ok(());
    }
    repeat_once(|| index_queue(store, queue)).await
}

/// Adds a queue to the index that `SearchStore::queues` reads. Callers do so before they write to the queue. It is a
/// separate command, because on a cluster the index may be on another node.
pub(super) async fn index_queue(store: &RedisStore, queue: &QueueName) -> Result<()> {
    let mut command = redis::cmd("SADD");
    command.arg(store.keys.queues()).arg(queue.as_str());
    match store.router.run(OPERATION, &command).await {
        Ok(_) => {}
        // Workflows must still start their steps on a full server, and its queues must still be paused and limited.
        Err(error) if is_out_of_memory(&error) => {
            store.call(&Request::new("index_queue").labelled(OPERATION).with(json!({ "name": queue }))).await?;
        }
        // An outage of the index's node must not stop a queue that was indexed before.
        Err(error) if store.router.is_cluster() && error.is_transient() && has_had_tasks(store, queue).await? => {}
        Err(error) => return Err(error),
    }
    lock(&store.indexed_queues).insert(queue.clone());
    Ok(())
}

async fn has_had_tasks(store: &RedisStore, queue: &QueueName) -> Result<bool> {
    let exists = store.router.run(OPERATION, redis::cmd("EXISTS").arg(store.keys.priorities(queue))).await?;
    Ok(reply::int(&exists) == Some(1))
}

async fn send(store: &RedisStore, tasks: &[NewTask], call: &Batch<'_>) -> Result<Vec<(usize, EnqueueOutcome)>> {
    let answer = store.senders.send(|sender| async move {
        let mut command = LIBRARY.enqueue.call_with(&store.keys.root(call.queue), call.bytes);
        command.arg(store.router.options().event_log_size).arg(&sender.name).arg(sender.call);
        write_runs(&mut command, call.items.iter().map(|&index| &tasks[index]));
        repeat_once(|| store.replicated.call(OPERATION, &LIBRARY.enqueue, &command)).await
    });
    let answer = answer.await?;

    let unexpected = || store.router.corrupt(OPERATION, "an unexpected reply");
    let text = reply::text(answer).ok_or_else(unexpected)?;
    let mut lines = text.lines();
    if lines.next() == Some("new") {
        // This is the queue's first task, or the server has lost its data, including the index.
        index_queue(store, call.queue).await.map_err(StoreError::after_partial_success)?;
    }
    let replies: Option<Vec<_>> = lines.map(|line| read(call.queue, line)).collect();
    Ok(call.items.iter().copied().zip(replies.ok_or_else(unexpected)?).collect())
}

/// The arguments that the tasks of a run share, see `lua/operations/enqueue.lua`.
#[derive(PartialEq)]
struct RunHeader<'a> {
    priority: u8,
    name: &'a str,
    options: String,
    how: Cow<'static, str>,
}

/// Writes tasks in *runs*: consecutive tasks that differ only in their payloads.
fn write_runs<'a>(command: &mut Cmd, tasks: impl Iterator<Item = &'a NewTask>) {
    let header = |task: &'a NewTask| {
        let (options, how) = task_format::enqueue_arguments(task);
        let how = if task.is_limited && task.group.is_none() { format!("limited {how}").into() } else { how };
        RunHeader { priority: task.priority.level(), name: &task.task, options, how }
    };
    let tasks: Vec<_> = tasks.map(|task| (header(task), &task.payload[..])).collect();
    for run in tasks.chunk_by(|(one, _), (other, _)| one == other) {
        let (RunHeader { priority, name, options, how }, _) = &run[0];
        command.arg(priority).arg(name).arg(options).arg(&**how).arg(run.len());
        for (_, payload) in run {
            command.arg(payload);
        }
    }
}

/// Parses the line of one task in a reply.
pub(super) fn read(queue: &QueueName, text: &str) -> Option<EnqueueOutcome> {
    let Some((word, rest)) = text.split_once(' ') else {
        return Some(EnqueueOutcome::New(task_format::task_id(queue, text)?));
    };
    if word == "full" {
        let (depth, limit) = rest.split_once(' ')?;
        let full = QueueFull { queue: queue.clone(), depth: depth.parse().ok()?, limit: limit.parse().ok()? };
        return Some(EnqueueOutcome::Refused(Refusal::Full(full)));
    }
    let (id, conflict) = match rest.split_once(' ') {
        Some((id, conflict)) => (id, Some(serde_json::from_value(conflict.into()).ok()?)),
        None => (rest, None),
    };
    let (word, other_arguments) = match word.strip_suffix("_other") {
        Some(word) => (word, true),
        None => (word, false),
    };
    let is_in_progress = match word {
        "existing" => false,
        "in_progress" => true,
        _ => return None,
    };
    Some(EnqueueOutcome::of_key(task_format::task_id(queue, id)?, other_arguments, is_in_progress, conflict))
}
