//! The client's side of schedules.sql.

use async_trait::async_trait;
use dtq_core::build;
use dtq_core::store::{
    Result, RunOutcome, ScheduleAction, ScheduleOutcome, ScheduleRequest, ScheduleRun, ScheduleStore, Schedules,
    schedule_text,
};
use dtq_core::types::{AuditAction, QueueName, Schedule, ScheduleId, ScheduleOrigin, TaskId, Timestamp};
use serde::Deserialize;
use serde_json::Value;

use super::admin::audit_json;
use super::enqueue::call_json;
use crate::PostgresStore;
use crate::call::Attachments;
use crate::json::{Time, bigint, object};

/// The result of `schedule_json`.
#[derive(Deserialize)]
pub(super) struct StoredSchedule {
    name: String,
    spec: String,
    revision: u64,
    paused: bool,
    in_code: bool,
    declared: bool,
    since: Time,
    next_at: Option<Time>,
    last_at: Option<Time>,
    last_task: Option<TaskId>,
    enqueued: u64,
    skipped: u64,
}

#[derive(Deserialize)]
struct Listing {
    now: Time,
    schedules: Vec<StoredSchedule>,
}

impl StoredSchedule {
    pub(super) fn read(self, queue: &QueueName, payloads: &mut Attachments) -> Option<Schedule> {
        let payload = payloads.take().unwrap_or_default();
        let id = ScheduleId::new(queue.clone(), &self.name).ok();
        let Some(spec) = id.and_then(|id| schedule_text::read(id, &self.spec, payload)) else {
            tracing::error!(%queue, name = self.name, "schedule ignored: it is damaged, or a newer version wrote it");
            return None;
        };
        Some(build!(Schedule {
            spec,
            origin: if self.in_code { ScheduleOrigin::Code } else { ScheduleOrigin::Client },
            revision: self.revision,
            paused: self.paused,
            declared: !self.in_code || self.declared,
            since: self.since.into(),
            next_run_at: self.next_at.map(Timestamp::from),
            last_run_at: self.last_at.map(Timestamp::from),
            last_task_id: self.last_task,
            enqueued: self.enqueued,
            skipped: self.skipped,
        }))
    }
}

#[async_trait]
impl ScheduleStore for PostgresStore {
    async fn change_schedule(&self, request: ScheduleRequest) -> Result<ScheduleOutcome> {
        let ScheduleRequest { id, action, actor } = &request;
        let audit = audit_json(action.audited(), &id.to_string(), actor);
        let (action, spec) = match action {
            ScheduleAction::Add(spec) => ("add", Some(spec)),
            ScheduleAction::Change(spec) => ("change", Some(spec)),
            ScheduleAction::Pause => ("pause", None),
            ScheduleAction::Resume => ("resume", None),
            ScheduleAction::Remove => ("remove", None),
        };
        let request =
            object! { "action": action, "name": id.name(), "spec": spec.map(schedule_text::write), "audit": audit };
        self.call("change_schedule", request).in_queue(id.queue()).attach([spec.map(|spec| &spec.payload)]).send().await
    }

    async fn run_schedule(&self, run: ScheduleRun) -> Result<RunOutcome> {
        let request = object! {
            "name": run.id.name(),
            "revision": bigint(run.revision),
            "from": run.from.map(Timestamp::as_millis),
            "next": run.next.map(Timestamp::as_millis),
            "latest": run.latest.map(Timestamp::as_millis),
            "missed": run.missed,
            "calls": Value::from_iter(run.tasks.iter().map(call_json)),
            "audit": run.requested_by.map(|actor| audit_json(AuditAction::RunSchedule, &run.id.to_string(), &actor)),
        };
        let call = self
            .call("run_schedule", request)
            .in_queue(run.id.queue())
            .attach(run.tasks.iter().map(|task| Some(&task.payload)));
        call.send().await
    }

    async fn schedules(&self, queue: &QueueName) -> Result<Schedules> {
        let (Listing { now, schedules }, mut payloads) =
            self.call("schedules", ()).in_queue(queue).send_for_attachments().await?;
        Ok(Schedules {
            now: now.into(),
            schedules: schedules.into_iter().filter_map(|stored| stored.read(queue, &mut payloads)).collect(),
        })
    }
}
