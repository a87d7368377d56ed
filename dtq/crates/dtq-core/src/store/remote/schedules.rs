//! Changes, runs and lists schedules.

use async_trait::async_trait;
use bytes::Bytes;
use serde_json::{Value, json};

use super::{Fields, Request, Transport, audit, instant};
use crate::store::{
    Result, RunOutcome, ScheduleAction, ScheduleOutcome, ScheduleQuery, ScheduleRequest, ScheduleRun, ScheduleStore,
    Schedules, schedule_text,
};
use crate::types::{AuditAction, OverlapPolicy, QueueName, Schedule, ScheduleId, ScheduleOrigin, ScheduleSpec};

#[async_trait]
impl<T: Transport> ScheduleStore for T {
    async fn change_schedule(&self, request: ScheduleRequest) -> Result<ScheduleOutcome> {
        self.send(change_request(&request)).await?.read("the outcome", Fields::parse)
    }

    async fn run_schedules(&self, queue: &QueueName, runs: Vec<ScheduleRun>) -> Result<Vec<RunOutcome>> {
        let mut request = Request::in_queue("run_schedules", queue);
        let objects = Vec::from_iter(runs.iter().map(|run| attach_run(self, &mut request, run)));
        let reply = self.send(request.with(json!({ "runs": objects }))).await?;
        reply.read("the outcomes", |reply| {
            let outcomes: Vec<_> = reply.list("outcomes").map(read_outcome).collect::<Option<_>>()?;
            (outcomes.len() == runs.len()).then_some(outcomes)
        })
    }

    async fn schedules(&self, queue: &QueueName, query: ScheduleQuery) -> Result<Schedules> {
        let reply = self.send(Request::in_queue("schedules", queue).with(json!(query))).await?;
        let schedules = reply.attachments.iter().filter_map(|text| read_schedule(queue, text)).collect();
        let now = reply.read("the time", |reply| reply.time("now"))?;
        Ok(Schedules { now, schedules, last: reply.fields().get("last") })
    }
}

fn read_outcome(reply: Fields<'_>) -> Option<RunOutcome> {
    match reply.text("outcome")? {
        "applied" => reply.list("ids").map(Fields::parse).collect::<Option<_>>().map(RunOutcome::Applied),
        "skipped" => Some(RunOutcome::Skipped),
        "stale" => Some(RunOutcome::Stale),
        _ => None,
    }
}

fn change_request(ScheduleRequest { id, action, actor }: &ScheduleRequest) -> Request {
    let (name, spec) = match action {
        ScheduleAction::Add(spec) => ("add", Some(spec)),
        ScheduleAction::Change(spec) => ("change", Some(spec)),
        ScheduleAction::Pause => ("pause", None),
        ScheduleAction::Resume => ("resume", None),
        ScheduleAction::Remove => ("remove", None),
    };
    let mut request = Request { creates_queue: spec.is_some(), ..Request::in_queue("change_schedule", id.queue()) };
    let schedule = spec.map(|spec| attach(&mut request, spec));
    let audit = audit(action.audited(), &id.to_string(), actor);
    request.with(json!({ "action": name, "name": id.name(), "schedule": schedule, "audit": audit }))
}

/// Attaches the payload of a schedule, and returns its object.
pub(super) fn attach(request: &mut Request, spec: &ScheduleSpec) -> Value {
    json!({
        "name": spec.id.name(),
        "spec": schedule_text::write(spec),
        "timing": schedule_text::timing(spec),
        "payload": request.attach(spec.payload.clone()),
    })
}

/// Attaches the payloads of a run, and returns its object.
fn attach_run(store: &dyn Transport, request: &mut Request, run: &ScheduleRun) -> Value {
    let payloads = Vec::from_iter(run.tasks.iter().map(|task| request.attach(task.payload.clone())));
    json!({
        "name": run.id.name(),
        "revision": run.revision,
        "from": run.from.map(instant),
        "next": run.next.map(instant),
        "latest": run.latest.map(instant),
        "missed": run.missed,
        "progress": run.progress,
        "is_backfill": run.is_backfill,
        "skips_overlaps": run.overlap == OverlapPolicy::Skip,
        "tasks": Vec::from_iter(run.tasks.iter().map(|task| store.encode_run(task))),
        "payloads": payloads,
        "audit": run.requested_by.as_ref().map(|actor| audit(AuditAction::RunSchedule, &run.id.to_string(), actor)),
    })
}

/// Parses a schedule: its state as JSON, its [definition](schedule_text) and its payload, separated by line breaks.
/// Logs a schedule that cannot be read, so that it does not hide the others.
pub fn read_schedule(queue: &QueueName, text: &Bytes) -> Option<Schedule> {
    let mut lines = text.splitn(3, |&byte| byte == b'\n');
    let state: Value = serde_json::from_str(&String::from_utf8_lossy(lines.next()?)).unwrap_or_default();
    let state = Fields::new(&state);
    let name = state.text("name").unwrap_or_default();
    let mut read = || {
        let id = ScheduleId::new(queue.clone(), name).ok()?;
        let definition = std::str::from_utf8(lines.next()?).ok()?;
        Some(Schedule {
            spec: schedule_text::read(id, definition, text.slice_ref(lines.next()?))?,
            origin: if state.flag("in_code") { ScheduleOrigin::Code } else { ScheduleOrigin::Client },
            revision: state.get("revision")?,
            paused: state.flag("paused"),
            declared: !state.flag("in_code") || state.flag("declared"),
            since: state.time("since")?,
            next_run_at: state.time("next"),
            last_run_at: state.time("last"),
            progress: state.get("progress"),
            edits: state.get("edits").unwrap_or_default(),
            recent_task_ids: state.text("recent_tasks").unwrap_or_default().split(' ').flat_map(str::parse).collect(),
            last_task_id: state.get("last_task"),
            enqueued: state.get("enqueued")?,
            skipped: state.get("skipped")?,
        })
    };
    let schedule = read();
    if schedule.is_none() {
        tracing::error!(%queue, name, "schedule ignored: it is damaged, or a newer version wrote it");
    }
    schedule
}
