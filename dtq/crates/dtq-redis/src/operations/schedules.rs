//! Declares, changes, runs and lists schedules.

use bytes::Bytes;
use dtq_core::store::{
    DeclareOutcome, DeclareReply, DueSchedule, Result, RunOutcome, ScheduleAction, ScheduleDeclaration,
    ScheduleOutcome, ScheduleRequest, ScheduleRun, Schedules, schedule_text,
};
use dtq_core::types::{
    NonExhaustive, OverlapPolicy, QueueName, Schedule, ScheduleId, ScheduleOrigin, ScheduleSpec, Timestamp,
};
use redis::Value;
use serde::Deserialize;

use super::enqueue;
use crate::library::LIBRARY;
use crate::{RedisStore, reply, task_format};

const UNEXPECTED: &str = "an unexpected reply";

pub(super) async fn declare(store: &RedisStore, declaration: &ScheduleDeclaration) -> Result<DeclareReply> {
    const OPERATION: &str = "declare_schedules";
    let Some(first) = declaration.specs.first() else {
        return Ok(DeclareReply { stamp: declaration.stamp.unwrap_or_default(), outcomes: Vec::new() });
    };
    let queue = first.id.queue();
    let mut call = LIBRARY.declare_schedules.call(&store.keys.root(queue));
    call.arg(instant(declaration.stamp));
    for spec in &declaration.specs {
        call.arg(spec.id.name()).arg(skips_overlaps(spec)).arg(definition(spec));
    }
    let answer = store.router.call(OPERATION, &LIBRARY.declare_schedules, &call).await?;
    let (declared, is_new) = read_declared(answer).ok_or_else(|| store.router.corrupt(OPERATION, UNEXPECTED))?;
    if is_new {
        enqueue::list_queue(store, queue).await?;
    }
    Ok(declared)
}

/// Also returns true if the declaration created schedules.
fn read_declared(answer: Value) -> Option<(DeclareReply, bool)> {
    let mut values = reply::list(answer)?.into_iter();
    let stamp = Timestamp::from_millis(reply::int(&values.next()?)?);
    let words: Vec<String> = values.map(reply::text).collect::<Option<_>>()?;
    let outcomes = words.iter().map(|word| match word.as_str() {
        "current" | "new" => Some(DeclareOutcome::Stored),
        "outdated" => Some(DeclareOutcome::Outdated),
        "taken" => Some(DeclareOutcome::Taken),
        "full" => Some(DeclareOutcome::Full),
        _ => None,
    });
    Some((DeclareReply { stamp, outcomes: outcomes.collect::<Option<_>>()? }, words.iter().any(|word| word == "new")))
}

pub(super) async fn change(store: &RedisStore, request: &ScheduleRequest) -> Result<ScheduleOutcome> {
    const OPERATION: &str = "change_schedule";
    let ScheduleRequest { id, action, actor } = request;
    let mut call = LIBRARY.change_schedule.call(&store.keys.root(id.queue()));
    call.arg(action.audited().as_str()).arg(id.name()).arg(id.to_string()).arg(&actor.name).arg(&actor.reason);
    if let ScheduleAction::Add(spec) | ScheduleAction::Change(spec) = action {
        call.arg(skips_overlaps(spec)).arg(definition(spec));
        // The queue is added first, so that every queue with a schedule is listed.
        enqueue::list_queue(store, id.queue()).await?;
    }
    let answer = reply::text(store.router.call(OPERATION, &LIBRARY.change_schedule, &call).await?);
    match answer.as_deref() {
        Some("done") => Ok(ScheduleOutcome::Done),
        Some("not_found") => Ok(ScheduleOutcome::NotFound),
        Some("exists") => Ok(ScheduleOutcome::Exists),
        Some("in_code") => Ok(ScheduleOutcome::InCode),
        Some("full") => Ok(ScheduleOutcome::Full),
        _ => Err(store.router.corrupt(OPERATION, UNEXPECTED)),
    }
}

pub(super) async fn run_schedule(store: &RedisStore, run: &ScheduleRun) -> Result<RunOutcome> {
    const OPERATION: &str = "run_schedule";
    let queue = run.id.queue();
    let mut call = LIBRARY.run_schedule.call(&store.keys.root(queue));
    call.arg(store.router.options().event_log_size)
        .arg(run.id.name())
        .arg(run.revision)
        .arg(instant(run.from))
        .arg(instant(run.next))
        .arg(instant(run.latest))
        .arg(run.missed)
        .arg(run.tasks.len());
    match run.tasks.first() {
        Some(task) => {
            call.arg(task.priority.level()).arg(&task.task).arg(&task.payload[..]).arg(task_format::options(task))
        }
        None => call.arg("").arg("").arg("").arg(""),
    };
    if let Some(actor) = &run.requested_by {
        call.arg(run.id.to_string()).arg(&actor.name).arg(&actor.reason);
    }

    let answer = reply::texts(store.router.call(OPERATION, &LIBRARY.run_schedule, &call).await?);
    let outcome = answer.and_then(|words| {
        let (word, ids) = words.split_first()?;
        Some(match word.as_str() {
            "done" => RunOutcome::Applied(ids.iter().map(|id| task_format::task_id(queue, id)).collect::<Option<_>>()?),
            "skipped" => RunOutcome::Skipped,
            "outdated" => RunOutcome::Stale,
            _ => return None,
        })
    });
    outcome.ok_or_else(|| store.router.corrupt(OPERATION, UNEXPECTED))
}

pub(super) async fn list(store: &RedisStore, queue: &QueueName) -> Result<Schedules> {
    const OPERATION: &str = "schedules";
    let call = LIBRARY.schedules.call(&store.keys.root(queue));
    let answer = store.router.call(OPERATION, &LIBRARY.schedules, &call).await?;
    let read = reply::list(answer).and_then(|values| {
        let mut values = values.into_iter();
        let now = Timestamp::from_millis(reply::int(&values.next()?)?);
        Some(Schedules { now, schedules: read_all(queue, now, values)? })
    });
    let mut read = read.ok_or_else(|| store.router.corrupt(OPERATION, format!("the schedules of {queue:?}")))?;
    read.schedules.sort_by(|a, b| a.spec.id.cmp(&b.spec.id));
    Ok(read)
}

/// Parses the due schedules in the reply to a claim.
pub(super) fn due_schedules(queue: &QueueName, now: Timestamp, due: Value) -> Vec<DueSchedule> {
    let schedules = reply::list(due).and_then(|values| read_all(queue, now, values.into_iter())).unwrap_or_default();
    schedules.into_iter().map(|schedule| DueSchedule { schedule, now }).collect()
}

/// Parses names and definitions. Skips and logs schedules that this version cannot read.
fn read_all(queue: &QueueName, now: Timestamp, mut values: impl Iterator<Item = Value>) -> Option<Vec<Schedule>> {
    let mut schedules = Vec::new();
    while let (Some(name), Some(text)) = (values.next(), values.next()) {
        let name = reply::lossy_text(name)?;
        let text = reply::bytes(text)?;
        match ScheduleId::new(queue.clone(), &name).ok().and_then(|id| read(id, now, &text)) {
            Some(schedule) => schedules.push(schedule),
            None => tracing::error!(%queue, name, "schedule ignored: it is damaged, or a newer version wrote it"),
        }
    }
    Some(schedules)
}

/// The stored state of a schedule, see `lua/schedules.lua`.
#[derive(Deserialize)]
struct State {
    revision: u64,
    origin: String,
    paused: bool,
    since: i64,
    next: Option<i64>,
    last: Option<i64>,
    last_task: Option<String>,
    runs: u64,
    skipped: u64,
    declared_until: Option<i64>,
    #[serde(default)]
    left: bool,
}

/// Parses a schedule: its state, its definition and its payload, separated by line breaks.
fn read(id: ScheduleId, now: Timestamp, text: &Bytes) -> Option<Schedule> {
    let line_end = |from: usize| Some(from + text[from..].iter().position(|&byte| byte == b'\n')?);
    let head = line_end(0)?;
    let body = line_end(head + 1)?;
    let state: State = serde_json::from_slice(&text[..head]).ok()?;

    let instant = |millis: Option<i64>| millis.map(Timestamp::from_millis);
    let is_declared = !state.left && instant(state.declared_until).is_some_and(|until| now < until);
    let queue = id.queue().clone();
    Some(Schedule {
        spec: schedule_text::read(id, std::str::from_utf8(&text[head + 1..body]).ok()?, text.slice(body + 1..))?,
        origin: if state.origin == "code" { ScheduleOrigin::Code } else { ScheduleOrigin::Client },
        revision: state.revision,
        paused: state.paused,
        declared: state.origin != "code" || is_declared,
        since: Timestamp::from_millis(state.since),
        next_run_at: instant(state.next),
        last_run_at: instant(state.last),
        last_task_id: state.last_task.and_then(|place| task_format::task_id(&queue, &place)),
        enqueued: state.runs,
        skipped: state.skipped,
        _non_exhaustive: NonExhaustive,
    })
}

/// Returns the part that the Lua library does not read: the definition, a line break and the payload.
fn definition(spec: &ScheduleSpec) -> Vec<u8> {
    let mut text = schedule_text::write(spec).into_bytes();
    text.push(b'\n');
    text.extend_from_slice(&spec.payload);
    text
}

fn skips_overlaps(spec: &ScheduleSpec) -> u8 {
    u8::from(spec.overlap == OverlapPolicy::Skip)
}

fn instant(at: Option<Timestamp>) -> String {
    at.map_or_else(String::new, |at| task_format::instant(at).to_string())
}
