//! The history of workflows, and their steps.

use std::collections::BTreeSet;

use bytes::Bytes;
use redis::Value;

use super::enqueue;
use super::transfers::Remaining;
use crate::store::redis::RedisStore;
use crate::store::redis::lease_token::Token;
use crate::store::redis::library::LIBRARY;
use crate::store::redis::reply;
use crate::store::redis::task_format;
use crate::store::{AdvanceRequest, History, Message, Result, Signal};
use crate::types::{QueueName, TaskId, Timestamp};

pub(super) async fn history(store: &RedisStore, workflow: &TaskId) -> Result<History> {
    const OPERATION: &str = "history";
    let unreadable = || store.router.corrupt(OPERATION, format!("the history of {workflow} cannot be read"));
    let mut history = None;
    loop {
        let (entries, messages) =
            history.as_ref().map_or((0, 0), |known: &History| (known.entries.len(), known.messages.len()));
        let mut call = LIBRARY.history.call(&store.keys.root(workflow.queue()));
        call.arg(task_format::place(workflow)).arg(entries).arg(messages);
        let answer = store.router.call(OPERATION, &LIBRARY.history, &call).await?;
        let (part, has_more) = read(answer).ok_or_else(unreadable)?;
        // The first part counts the messages. If more come meanwhile, the workflow resumes once more.
        let history =
            history.get_or_insert_with(|| History { entries: Vec::new(), messages: Vec::new(), ..part.clone() });
        history.entries.extend(part.entries);
        history.messages.extend(part.messages);
        if !has_more {
            return Ok(std::mem::take(history));
        }
    }
}

/// Parses a part of a history, and whether there may be more.
fn read(answer: Value) -> Option<(History, bool)> {
    let mut values = reply::list(answer)?.into_iter();
    let cancel = reply::text(values.next()?);
    let wakes = reply::text(values.next()?)?.parse().ok()?;
    let mut list = || reply::list(values.next()?)?.into_iter().map(reply::bytes).collect::<Option<Vec<Bytes>>>();
    let entries = list()?;
    let messages = list()?;
    let message = |entry: &Bytes| {
        let space = entry.iter().position(|byte| *byte == b' ')?;
        let at = std::str::from_utf8(&entry[..space]).ok()?.parse().ok()?;
        Some((Timestamp::from_millis(at), serde_json::from_slice::<Message>(&entry[space + 1..]).ok()?))
    };
    let messages = messages.iter().map(message).collect::<Option<_>>()?;
    Some((History { cancel, entries, messages, wakes }, values.next()? == Value::Int(1)))
}

pub(super) async fn advance(store: &RedisStore, advance: &AdvanceRequest) -> Result<bool> {
    const OPERATION: &str = "advance";
    let Some(token) = Token::of(&advance.lease) else { return Ok(false) };
    let queue = advance.lease.task_id.queue();
    let is_cluster = store.router.is_cluster();
    let others: BTreeSet<_> = advance.steps.iter().map(|step| &step.queue).filter(|other| *other != queue).collect();
    for other in &others {
        enqueue::list_queue_once(store, other).await?;
    }

    let mut call = LIBRARY.advance.call(&store.keys.root(queue));
    call.arg(store.router.options().event_log_size).arg(token.entry).arg(token.task);
    call.arg(advance.known).arg(advance.entries.len());
    for entry in &advance.entries {
        call.arg(&entry[..]);
    }
    for step in &advance.steps {
        call.arg(step.queue.as_str()).arg(step.priority.level()).arg(&step.task).arg(&step.payload[..]);
        call.arg(task_format::options(step));
        call.arg(if is_cluster {
            task_format::enqueue_options_on_cluster(step, queue)
        } else {
            task_format::enqueue_options(step)
        });
    }

    let answer = store.router.call(OPERATION, &LIBRARY.advance, &call).await?;
    if is_cluster {
        others.into_iter().for_each(|peer| store.exchanges.start(queue, peer));
    }
    Ok(matches!(answer, Value::Int(1)))
}

/// On a cluster, first exchanges the transfers of the steps. A step has no id before that, and gets another one if a failover
/// lost its task.
pub(super) async fn unfinished_steps(store: &RedisStore, workflow: &TaskId) -> Result<Vec<(u32, TaskId)>> {
    let mut steps = read_steps(store, workflow).await?;
    let is_peer = |queue: &QueueName| store.router.is_cluster() && queue != workflow.queue();
    let peers: BTreeSet<_> = steps.iter().map(|step| step.queue.clone()).filter(is_peer).collect();
    for peer in peers {
        // This ends, because transfers are applied in order.
        loop {
            let left = store.exchanges.run(workflow.queue(), &peer).await?;
            steps = read_steps(store, workflow).await?;
            if left == Remaining::Nothing || steps.iter().all(|step| step.queue != peer || step.id.is_some()) {
                break;
            }
        }
    }
    Ok(steps.into_iter().filter_map(|step| Some((step.number, step.id?))).collect())
}

/// An unfinished step.
struct Step {
    number: u32,
    queue: QueueName,
    /// `None` until the transfer that enqueues the step has been exchanged.
    id: Option<TaskId>,
}

async fn read_steps(store: &RedisStore, workflow: &TaskId) -> Result<Vec<Step>> {
    const OPERATION: &str = "steps";
    let unreadable = || store.router.corrupt(OPERATION, format!("the steps of {workflow} cannot be read"));
    let mut steps = Vec::new();
    let mut cursor = "0".to_owned();
    loop {
        let mut call = LIBRARY.steps.call(&store.keys.root(workflow.queue()));
        call.arg(task_format::place(workflow)).arg(&cursor);
        let answer = store.router.call(OPERATION, &LIBRARY.steps, &call).await?;
        let (next, part) = unfinished(answer).ok_or_else(unreadable)?;
        steps.extend(part);
        if next == "0" {
            return Ok(steps);
        }
        cursor = next;
    }
}

/// Parses a part of the unfinished steps, after the next cursor.
fn unfinished(answer: Value) -> Option<(String, Vec<Step>)> {
    let mut values = reply::list(answer)?.into_iter();
    let cursor = reply::text(values.next()?)?;
    let pairs = reply::texts(values.next()?)?;
    let step = |pair: &[String]| {
        let mut words = pair.get(1)?.split(' ');
        let queue = QueueName::new(words.next()?).ok()?;
        let place = words.next()?;
        let number = pair[0].split('/').next()?.parse().ok()?;
        let id = if place == "-" { None } else { Some(task_format::task_id(&queue, place)?) };
        Some(Step { number, queue, id })
    };
    Some((cursor, pairs.chunks(2).map(step).collect::<Option<_>>()?))
}

pub(super) async fn signal(store: &RedisStore, signal: &Signal) -> Result<bool> {
    const OPERATION: &str = "signal";
    let mut call = LIBRARY.signal.call(&store.keys.root(signal.workflow.queue()));
    call.arg(store.router.options().event_log_size).arg(task_format::place(&signal.workflow));
    call.arg(&signal.id).arg(&signal.message[..]);
    let answer = enqueue::repeat_once(|| store.replicated.call(OPERATION, &LIBRARY.signal, &call)).await?;
    Ok(answer == Value::Int(1))
}
