//! The history, steps and signals of workflows.

use std::collections::BTreeSet;

use dtq_core::store::{
    AdvanceRequest, CancelStepsRequest, History, HistoryCursor, HistoryEntry, KeptStep, Replacement, Result,
    SignalOutcome, SignalRequest,
};
use dtq_core::types::{NewTask, QueueName, TaskId, Timestamp};
use serde_json::{Value, json};

use super::enqueue;
use crate::RedisStore;
use crate::lease_token::Token;
use crate::library::LIBRARY;
use crate::protocol::{Fields, Request};
use crate::task_format::{self, millis};

/// The first and the last cursor of `HSCAN`.
const SCAN_BOUNDARY: &str = "0";

pub(super) async fn history(store: &RedisStore, workflow: &TaskId, after: &HistoryCursor) -> Result<History> {
    let mut history = History { end: after.clone(), ..History::default() };
    loop {
        let fields = json!({ "id": task_format::local_id(workflow), "cursor": history_cursor(&history.end) });
        let reply = store.request(&LIBRARY.history, workflow.queue()).with(fields).send(&store.router).await?;
        let mut page = reply.read(format_args!("the history of {workflow}"), read_page)?;
        // The page begins at zero if the history was replaced meanwhile.
        if page.start() > 0 {
            history.entries.append(&mut page.entries);
            page.entries = history.entries;
        }
        history = page;
        if !reply.fields().flag("has_more") {
            return Ok(history);
        }
    }
}

fn history_cursor(HistoryCursor { position, fingerprint }: &HistoryCursor) -> Value {
    json!({ "position": position, "fingerprint": fingerprint })
}

fn read_page(page: Fields<'_>) -> Option<History> {
    Some(History {
        entries: page.attachments.iter().map(|entry| read_entry(&String::from_utf8_lossy(entry))).collect(),
        end: HistoryCursor { position: page.get("position")?, fingerprint: page.get("fingerprint")? },
        now: page.time("now")?,
        writes: page.get("writes")?,
        wakes: page.get("wakes")?,
        signals: page.get("signals")?,
    })
}

fn read_entry(text: &str) -> (Timestamp, HistoryEntry) {
    // Without its time, an entry is damaged.
    let parts = text.split_once(' ').and_then(|(at, entry)| Some((at.parse().ok()?, entry)));
    let (at, entry) = parts.unwrap_or_default();
    (Timestamp::from_millis(at), HistoryEntry::read(entry))
}

fn attach_entry(request: &mut Request, entry: &HistoryEntry) -> usize {
    request.attach(task_format::json(entry).into())
}

pub(super) async fn advance(store: &RedisStore, advance: AdvanceRequest) -> Result<bool> {
    let AdvanceRequest {
        lease,
        read,
        writes,
        handled_signals,
        has_unreadable_signals,
        unless_cancelled,
        milestone,
        entry,
        tasks,
        replace,
    } = advance;
    let Some(token) = Token::of(&lease) else { return Ok(false) };
    let queue = lease.task_id.queue();
    let others: BTreeSet<_> = tasks.iter().map(|task| &task.queue).filter(|other| *other != queue).collect();
    for other in &others {
        enqueue::index_queue_once(store, other).await?;
    }

    let mut request = store.request(&LIBRARY.advance, queue);
    let cluster_queue = if store.router.is_cluster() { Some(queue) } else { None };
    let fields = json!({
        "lease": token.to_json(),
        "cursor": history_cursor(&read),
        "writes": writes,
        "handled_signals": handled_signals,
        "has_unreadable_signals": has_unreadable_signals,
        "unless_cancelled": unless_cancelled,
        "milestone": milestone,
        "entry": attach_entry(&mut request, &HistoryEntry::Worker(entry)),
        "replacement": replace.map(|replacement| attach_replacement(&mut request, replacement)),
        "steps": Value::from_iter(tasks.iter().map(|task| attach_step(&mut request, task, cluster_queue))),
    });

    let reply = request.with(fields).send(&store.router).await?;
    if store.router.is_cluster() {
        for peer in others {
            store.exchanges.start(queue, peer);
        }
    }
    Ok(reply.fields().flag("is_applied"))
}

fn attach_replacement(request: &mut Request, Replacement { kept, payload }: Replacement) -> Value {
    let kept = kept.iter().map(|(at, entry)| json!({ "time": at.as_millis(), "entry": attach_entry(request, entry) }));
    json!({
        "kept": Value::from_iter(kept),
        "payload_hash": payload.as_deref().map(task_format::payload_hash),
        "payload": payload.map(|payload| request.attach(payload)),
    })
}

/// `cluster_queue`: the queue of the workflow if the store is a cluster.
fn attach_step(request: &mut Request, task: &NewTask, cluster_queue: Option<&QueueName>) -> Value {
    let how = match cluster_queue {
        Some(queue) => task_format::enqueue_options_on_cluster(task, queue),
        None => task_format::enqueue_options(task),
    };
    json!({ "queue": task.queue, "task": request.attach_task(task, &task_format::options(task), &how) })
}

/// Reads the `queue` and the `id` of a task.
fn task_in_any_queue(fields: Fields<'_>) -> Option<TaskId> {
    fields.task_id(&QueueName::new(fields.text("queue")?).ok()?, "id")
}

pub(super) async fn unfinished_steps(store: &RedisStore, workflow: &TaskId) -> Result<Vec<(u32, TaskId)>> {
    // A scan may return a field twice.
    let mut steps = BTreeSet::new();
    let mut cursor = SCAN_BOUNDARY.to_owned();
    loop {
        let fields = json!({ "id": task_format::local_id(workflow), "cursor": cursor });
        let reply = store.request(&LIBRARY.steps, workflow.queue()).with(fields).send(&store.router).await?;
        cursor = reply.read(format_args!("the steps of {workflow}"), |reply| {
            for step in reply.objects("steps") {
                steps.insert((step.get("number")?, step.get::<u32>("part"), task_in_any_queue(step)?));
            }
            reply.get("cursor")
        })?;
        if cursor == SCAN_BOUNDARY {
            return Ok(steps.into_iter().map(|(number, _, id)| (number, id)).collect());
        }
    }
}

pub(super) async fn with_unreadable_signals(
    store: &RedisStore,
    queue: &QueueName,
    limit: usize,
) -> Result<Vec<TaskId>> {
    let request = store.request(&LIBRARY.with_unreadable_signals, queue).with(json!({ "limit": limit }));
    let reply = request.send(&store.router).await?;
    Ok(reply.fields().texts("ids").filter_map(|id| task_format::task_id(queue, id)).collect())
}

pub(super) async fn due_kept_steps(store: &RedisStore, queue: &QueueName) -> Result<Vec<KeptStep>> {
    let pauses = json!({ "min_pause": millis(KeptStep::MIN_PAUSE), "max_pause": millis(KeptStep::MAX_PAUSE) });
    let reply = store.request(&LIBRARY.due_kept_steps, queue).with(pauses).send(&store.router).await?;
    let read = |step: Fields<'_>| {
        Some(KeptStep {
            id: step.task_id(queue, "id")?,
            finished_at: step.time("finished_at")?,
            workflow: task_in_any_queue(step.object("workflow")?)?,
            number: step.get("number")?,
        })
    };
    // If the id of its workflow is damaged, the step is kept for the full 30 days.
    Ok(reply.fields().objects("steps").filter_map(read).collect())
}

pub(super) async fn delete_kept_steps(store: &RedisStore, queue: &QueueName, steps: &[KeptStep]) -> Result<()> {
    let step =
        |step: &KeptStep| json!({ "id": task_format::local_id(&step.id), "finished_at": step.finished_at.as_millis() });
    let fields = json!({ "steps": Value::from_iter(steps.iter().map(step)) });
    store.request(&LIBRARY.delete_kept_steps, queue).with(fields).send(&store.router).await.map(drop)
}

pub(super) async fn cancel_steps(
    store: &RedisStore,
    CancelStepsRequest { lease, numbers, reason, mode }: &CancelStepsRequest,
) -> Result<()> {
    let Some(token) = Token::of(lease) else { return Ok(()) };
    let queue = lease.task_id.queue();
    let mut peers = BTreeSet::new();
    let mut cursor = SCAN_BOUNDARY.to_owned();
    loop {
        let fields =
            json!({ "lease": token.to_json(), "cursor": cursor, "reason": reason, "mode": mode, "numbers": numbers });
        let reply = store.request(&LIBRARY.cancel_steps, queue).with(fields).send(&store.router).await?;
        cursor = reply.read("the cursor", |reply| reply.get("cursor"))?;
        peers.extend(reply.fields().texts("peers").filter_map(|peer| QueueName::new(peer).ok()));
        if cursor == SCAN_BOUNDARY {
            break;
        }
    }
    store.exchanges.flush(queue, &peers).await;
    Ok(())
}

pub(super) async fn signal(store: &RedisStore, signal: SignalRequest) -> Result<SignalOutcome> {
    let SignalRequest { workflow, id, name, value } = signal;
    let mut request = store.request(&LIBRARY.signal, workflow.queue());
    let entry = attach_entry(&mut request, &HistoryEntry::Signal { name, value });
    let request = request.with(json!({ "id": task_format::local_id(&workflow), "token": id, "entry": entry }));
    let reply = enqueue::repeat_once(|| request.send(&store.replicated)).await?;
    reply.read("the outcome", |reply| read_signal_outcome(reply.text("outcome")?))
}

fn read_signal_outcome(word: &str) -> Option<SignalOutcome> {
    match word {
        "stored" => Some(SignalOutcome::Stored),
        "too_many" => Some(SignalOutcome::TooMany),
        "not_found" => Some(SignalOutcome::NotFound),
        status => task_format::status(status).map(SignalOutcome::Finished),
    }
}
