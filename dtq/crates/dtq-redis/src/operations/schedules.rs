//! Changes, runs and lists schedules.

use bytes::Bytes;
use dtq_core::build;
use dtq_core::store::{
    DueSchedule, Result, RunOutcome, ScheduleAction, ScheduleOutcome, ScheduleRequest, ScheduleRun, Schedules,
    schedule_text,
};
use dtq_core::types::{OverlapPolicy, QueueName, Schedule, ScheduleId, ScheduleOrigin, ScheduleSpec, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

use super::enqueue;
use crate::library::LIBRARY;
use crate::protocol::{Fields, Request, audit};
use crate::task_format;
use crate::{RedisStore, reply};

pub(super) async fn change(
    store: &RedisStore,
    ScheduleRequest { id, action, actor }: &ScheduleRequest,
) -> Result<ScheduleOutcome> {
    let fields =
        json!({ "action": action.audited().as_str(), "name": id.name(), "audit": audit(&id.to_string(), actor) });
    let mut request = store.request(&LIBRARY.change_schedule, id.queue()).with(fields);
    if let ScheduleAction::Add(spec) | ScheduleAction::Change(spec) = action {
        let schedule = attach(&mut request, spec);
        request = request.with(json!({ "schedule": schedule }));
        // The queue is added first, so that every queue with a schedule is listed.
        enqueue::index_queue(store, id.queue()).await?;
    }
    request.send(&store.router).await?.read("the outcome", |reply| match reply.text("outcome")? {
        "done" => Some(ScheduleOutcome::Done),
        "not_found" => Some(ScheduleOutcome::NotFound),
        "exists" => Some(ScheduleOutcome::Exists),
        "in_code" => Some(ScheduleOutcome::InCode),
        "full" => Some(ScheduleOutcome::Full),
        _ => None,
    })
}

/// Returns the object of a schedule. Its attachment is the definition, a line break and the payload.
pub(super) fn attach(request: &mut Request, spec: &ScheduleSpec) -> Value {
    let definition = request.attach([schedule_text::write(spec).as_bytes(), b"\n", &spec.payload].concat().into());
    json!({ "name": spec.id.name(), "skips_overlaps": spec.overlap == OverlapPolicy::Skip, "definition": definition })
}

pub(super) async fn run_schedule(store: &RedisStore, run: &ScheduleRun) -> Result<RunOutcome> {
    let queue = run.id.queue();
    let mut request = store.request(&LIBRARY.run_schedule, queue);
    let fields = json!({
        "name": run.id.name(),
        "revision": run.revision,
        "from": run.from.map(task_format::instant),
        "next": run.next.map(task_format::instant),
        "latest": run.latest.map(task_format::instant),
        "missed": run.missed,
        "count": run.tasks.len(),
        // The tasks of all runs are equal, so only one is sent. It has no delay, so its `how` is empty.
        "task": run.tasks.first().map(|task| request.attach_task(task, &task_format::options(task), "")),
        "audit": run.requested_by.as_ref().map(|actor| audit(&run.id.to_string(), actor)),
    });
    request.with(fields).send(&store.router).await?.read("the outcome", |reply| match reply.text("outcome")? {
        "done" => {
            reply.texts("ids").map(|id| task_format::task_id(queue, id)).collect::<Option<_>>().map(RunOutcome::Applied)
        }
        "skipped" => Some(RunOutcome::Skipped),
        "outdated" => Some(RunOutcome::Stale),
        _ => None,
    })
}

pub(super) async fn list(store: &RedisStore, queue: &QueueName) -> Result<Schedules> {
    let reply = store.request(&LIBRARY.schedules, queue).send(&store.router).await?;
    reply.read(format_args!("the schedules of {queue:?}"), |reply| {
        let now = reply.time("now")?;
        let read = |one: Fields<'_>| read_or_log(queue, one.text("name")?, now, &one.attachment("text")?);
        let mut schedules: Vec<_> = reply.objects("schedules").filter_map(read).collect();
        schedules.sort_by(|one, other| one.spec.id.cmp(&other.spec.id));
        Some(Schedules { now, schedules })
    })
}

/// Parses the due schedules in the reply to a claim: the name and the text of each.
pub(super) fn due_schedules(queue: &QueueName, now: Timestamp, due: redis::Value) -> Vec<DueSchedule> {
    let mut values = reply::list(due).unwrap_or_default().into_iter();
    let mut schedules = Vec::new();
    while let Some(name) = values.next().and_then(reply::lossy_text)
        && let Some(text) = values.next().and_then(reply::bytes)
    {
        if let Some(schedule) = read_or_log(queue, &name, now, &text) {
            schedules.push(DueSchedule { schedule, now });
        }
    }
    schedules
}

fn read_or_log(queue: &QueueName, name: &str, now: Timestamp, text: &Bytes) -> Option<Schedule> {
    let schedule = ScheduleId::new(queue.clone(), name).ok().and_then(|id| read(id, now, text));
    if schedule.is_none() {
        tracing::error!(%queue, name, "schedule ignored: it is damaged, or a newer version wrote it");
    }
    schedule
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
    undeclared: bool,
}

/// Parses a schedule: its state, its definition and its payload, separated by line breaks.
fn read(id: ScheduleId, now: Timestamp, text: &Bytes) -> Option<Schedule> {
    let line_end = |from: usize| Some(from + text[from..].iter().position(|&byte| byte == b'\n')?);
    let state_end = line_end(0)?;
    let definition_end = line_end(state_end + 1)?;
    let state: State = serde_json::from_slice(&text[..state_end]).ok()?;

    let instant = |millis: Option<i64>| millis.map(Timestamp::from_millis);
    let is_declared = !state.undeclared && instant(state.declared_until).is_some_and(|until| now < until);
    let queue = id.queue().clone();
    Some(build!(Schedule {
        spec: schedule_text::read(
            id,
            std::str::from_utf8(&text[state_end + 1..definition_end]).ok()?,
            text.slice(definition_end + 1..),
        )?,
        origin: if state.origin == "code" { ScheduleOrigin::Code } else { ScheduleOrigin::Client },
        revision: state.revision,
        paused: state.paused,
        declared: state.origin != "code" || is_declared,
        since: Timestamp::from_millis(state.since),
        next_run_at: instant(state.next),
        last_run_at: instant(state.last),
        last_task_id: state.last_task.and_then(|local_id| task_format::task_id(&queue, &local_id)),
        enqueued: state.runs,
        skipped: state.skipped,
    }))
}
