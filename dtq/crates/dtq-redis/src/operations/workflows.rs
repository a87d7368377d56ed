//! The history, steps and signals of workflows.

use std::collections::BTreeSet;

use dtq_core::store::{
    AdvanceRequest, CancelStepsRequest, History, HistoryCursor, HistoryEntry, KeptStep, Replacement, Result,
    SignalOutcome, SignalRequest,
};
use dtq_core::types::{NewTask, QueueName, TaskId, Timestamp};
use redis::{Cmd, Value};
use serde::Deserialize;

use super::enqueue;
use crate::lease_token::Token;
use crate::library::LIBRARY;
use crate::task_format::{self, json};
use crate::{RedisStore, reply};

/// The first and the last cursor of `HSCAN`.
const SCAN_BOUNDARY: &str = "0";

pub(super) async fn history(store: &RedisStore, workflow: &TaskId, after: &HistoryCursor) -> Result<History> {
    const OPERATION: &str = "history";
    let unreadable = || store.router.corrupt(OPERATION, format!("the history of {workflow} cannot be read"));
    let mut history = History { end: after.clone(), ..History::default() };
    loop {
        let mut call = LIBRARY.history.call(&store.keys.root(workflow.queue()));
        call.arg(task_format::place(workflow)).arg(history.end.position).arg(&history.end.fingerprint);
        let answer = store.router.call(OPERATION, &LIBRARY.history, &call).await?;
        let (mut page, has_more) = read_page(answer).ok_or_else(unreadable)?;

        // The page begins at zero if the history was replaced meanwhile.
        if page.start() > 0 {
            history.entries.append(&mut page.entries);
            page.entries = history.entries;
        }
        history = page;
        if !has_more {
            return Ok(history);
        }
    }
}

/// Parses a page of a history, and whether there may be more.
fn read_page(answer: Value) -> Option<(History, bool)> {
    let mut values = reply::list(answer)?.into_iter();
    let now = Timestamp::from_millis(reply::int(&values.next()?)?);
    let mut count = || u64::try_from(reply::int(&values.next()?)?).ok();
    let writes = count()?;
    let wakes = count()?;
    let signals = count()?;
    let position = usize::try_from(count()?).ok()?;
    let end = HistoryCursor { position, fingerprint: reply::text(values.next()?)? };
    let has_more = values.next()? == Value::Int(1);
    let entries = reply::list(values.next()?)?.into_iter().map(read_entry).collect::<Option<_>>()?;
    Some((History { entries, end, now, writes, wakes, signals }, has_more))
}

fn read_entry(value: Value) -> Option<(Timestamp, HistoryEntry)> {
    let text = reply::lossy_text(value)?;
    // Without its time, an entry is damaged.
    let parts = text.split_once(' ').and_then(|(at, entry)| Some((at.parse().ok()?, entry)));
    let (at, entry) = parts.unwrap_or_default();
    Some((Timestamp::from_millis(at), HistoryEntry::read(entry)))
}

pub(super) async fn advance(store: &RedisStore, advance: AdvanceRequest) -> Result<bool> {
    const OPERATION: &str = "advance";
    let AdvanceRequest {
        lease,
        read,
        writes,
        handled_signals,
        has_unreadable_signals,
        compensates,
        entry,
        tasks,
        replace,
    } = advance;
    let Some(token) = Token::of(&lease) else { return Ok(false) };
    let queue = lease.task_id.queue();
    let others: BTreeSet<_> = tasks.iter().map(|task| &task.queue).filter(|other| *other != queue).collect();
    for other in &others {
        enqueue::list_queue_once(store, other).await?;
    }

    let mut call = LIBRARY.advance.call(&store.keys.root(queue));
    call.arg(store.router.options().event_log_size).arg(token.entry).arg(token.task).arg(token.worker);
    call.arg(read.position).arg(read.fingerprint).arg(writes).arg(handled_signals);
    call.arg(json(&HistoryEntry::Worker(entry))).arg(u8::from(has_unreadable_signals));
    match &replace {
        Some(replacement) => write_replacement(&mut call, replacement),
        None => {
            call.arg(if compensates { "compensate" } else { "append" });
            write_tasks(&mut call, &tasks, store.router.is_cluster().then_some(queue));
        }
    }

    let answer = store.router.call(OPERATION, &LIBRARY.advance, &call).await?;
    if store.router.is_cluster() {
        others.into_iter().for_each(|peer| store.exchanges.start(queue, peer));
    }
    Ok(answer == Value::Int(1))
}

fn write_replacement(call: &mut Cmd, Replacement { kept, payload }: &Replacement) {
    let with_hash = |payload: &[u8]| [task_format::payload_hash(payload).as_bytes(), b" ", payload].concat();
    call.arg("replace").arg(payload.as_deref().map(with_hash).unwrap_or_default());
    for (at, entry) in kept {
        call.arg(format!("{} {}", at.as_millis(), json(entry)));
    }
}

/// `cluster_queue`: the queue of the workflow if the store is a cluster.
fn write_tasks(call: &mut Cmd, tasks: &[NewTask], cluster_queue: Option<&QueueName>) {
    for task in tasks {
        call.arg(task.queue.as_str()).arg(task.priority.level()).arg(&task.task).arg(&task.payload[..]);
        call.arg(task_format::options(task));
        call.arg(match cluster_queue {
            Some(queue) => task_format::enqueue_options_on_cluster(task, queue),
            None => task_format::enqueue_options(task),
        });
    }
}

/// A link of `lua/workflows.lua`.
#[derive(Deserialize)]
struct Link {
    queue: String,
    /// `None` until the transfer that enqueues the task has been exchanged.
    id: Option<String>,
}

pub(super) async fn unfinished_steps(store: &RedisStore, workflow: &TaskId) -> Result<Vec<(u32, TaskId)>> {
    const OPERATION: &str = "steps";
    let unreadable = || store.router.corrupt(OPERATION, format!("the steps of {workflow} cannot be read"));
    // A scan may return a field twice.
    let mut steps = BTreeSet::new();
    let mut cursor = SCAN_BOUNDARY.to_owned();
    loop {
        let mut call = LIBRARY.steps.call(&store.keys.root(workflow.queue()));
        call.arg(task_format::place(workflow)).arg(&cursor);
        let answer = store.router.call(OPERATION, &LIBRARY.steps, &call).await?;
        cursor = read_steps(answer, &mut steps).ok_or_else(unreadable)?;
        if cursor == SCAN_BOUNDARY {
            return Ok(steps.into_iter().map(|(number, _, id)| (number, id)).collect());
        }
    }
}

/// Adds the number, the position and the task of each link to `steps`. Returns the next cursor.
fn read_steps(answer: Value, steps: &mut BTreeSet<(u32, u32, TaskId)>) -> Option<String> {
    let mut values = reply::list(answer)?.into_iter();
    let cursor = reply::text(values.next()?)?;
    for pair in reply::texts(values.next()?)?.chunks_exact(2) {
        let (number, part) = pair[0].split_once('/').unwrap_or((&pair[0], "0"));
        let Link { queue, id: Some(id) } = serde_json::from_str(&pair[1]).ok()? else { continue };
        let task = task_format::task_id(&QueueName::new(&queue).ok()?, &id)?;
        steps.insert((number.parse().ok()?, part.parse().ok()?, task));
    }
    Some(cursor)
}

pub(super) async fn with_unreadable_signals(
    store: &RedisStore,
    queue: &QueueName,
    limit: usize,
) -> Result<Vec<TaskId>> {
    const OPERATION: &str = "with_unreadable_signals";
    let mut call = LIBRARY.with_unreadable_signals.call(&store.keys.root(queue));
    let answer = store.router.call(OPERATION, &LIBRARY.with_unreadable_signals, call.arg(limit)).await?;
    let ids = reply::texts(answer).ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply"))?;
    Ok(ids.iter().filter_map(|id| task_format::task_id(queue, id)).collect())
}

pub(super) async fn due_kept_steps(store: &RedisStore, queue: &QueueName) -> Result<Vec<KeptStep>> {
    const OPERATION: &str = "due_kept_steps";
    let mut call = LIBRARY.due_kept_steps.call(&store.keys.root(queue));
    call.arg(task_format::millis(KeptStep::MIN_PAUSE)).arg(task_format::millis(KeptStep::MAX_PAUSE));
    let answer = store.router.call(OPERATION, &LIBRARY.due_kept_steps, &call).await?;
    let rows: Vec<(String, i64, String, String, u32)> =
        redis::from_redis_value(answer).map_err(|_| store.router.corrupt(OPERATION, "an unexpected reply"))?;

    let step = |(id, finished_at, workflow_queue, workflow, number): (String, i64, String, String, u32)| {
        Some(KeptStep {
            id: task_format::task_id(queue, &id)?,
            finished_at: Timestamp::from_millis(finished_at),
            workflow: task_format::task_id(&QueueName::new(&workflow_queue).ok()?, &workflow)?,
            number,
        })
    };
    // If the id of its workflow is damaged, the step is kept for the full 30 days.
    Ok(rows.into_iter().filter_map(step).collect())
}

pub(super) async fn delete_kept_steps(store: &RedisStore, queue: &QueueName, steps: &[KeptStep]) -> Result<()> {
    let mut call = LIBRARY.delete_kept_steps.call(&store.keys.root(queue));
    for step in steps {
        call.arg(task_format::place(&step.id)).arg(step.finished_at.as_millis());
    }
    store.router.call("delete_kept_steps", &LIBRARY.delete_kept_steps, &call).await.map(drop)
}

pub(super) async fn cancel_steps(store: &RedisStore, request: &CancelStepsRequest) -> Result<()> {
    const OPERATION: &str = "cancel_steps";
    let Some(token) = Token::of(&request.lease) else { return Ok(()) };
    let queue = request.lease.task_id.queue();
    let numbers = match &request.numbers {
        Some(numbers) => numbers.iter().map(u32::to_string).collect::<Vec<_>>().join(" "),
        None => "all".to_owned(),
    };

    let mut peers = BTreeSet::new();
    let mut cursor = SCAN_BOUNDARY.to_owned();
    loop {
        let mut call = LIBRARY.cancel_steps.call(&store.keys.root(queue));
        call.arg(store.router.options().event_log_size).arg(token.task).arg(&cursor);
        call.arg(&request.reason).arg(u8::from(request.force)).arg(&numbers).arg(token.entry).arg(token.worker);
        let answer = store.router.call(OPERATION, &LIBRARY.cancel_steps, &call).await?;
        let mut texts = reply::texts(answer).unwrap_or_default().into_iter();
        cursor = texts.next().ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply"))?;
        peers.extend(texts.filter_map(|peer| QueueName::new(&peer).ok()));
        if cursor == SCAN_BOUNDARY {
            break;
        }
    }

    store.exchanges.flush(queue, &peers).await;
    Ok(())
}

pub(super) async fn signal(store: &RedisStore, signal: SignalRequest) -> Result<SignalOutcome> {
    const OPERATION: &str = "signal";
    let SignalRequest { workflow, id, name, value } = signal;
    let mut call = LIBRARY.signal.call(&store.keys.root(workflow.queue()));
    call.arg(store.router.options().event_log_size).arg(task_format::place(&workflow));
    call.arg(id).arg(json(&HistoryEntry::Signal { name, value }));

    let answer = enqueue::repeat_once(|| store.replicated.call(OPERATION, &LIBRARY.signal, &call)).await?;
    let outcome = reply::text(answer).and_then(|word| read_signal_outcome(&word));
    outcome.ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply"))
}

pub(super) fn read_signal_outcome(word: &str) -> Option<SignalOutcome> {
    match word {
        "stored" => Some(SignalOutcome::Stored),
        "too_many" => Some(SignalOutcome::TooMany),
        "not_found" => Some(SignalOutcome::NotFound),
        status => task_format::status(status).map(SignalOutcome::Finished),
    }
}
