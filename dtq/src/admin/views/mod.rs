//! The JSON objects of tasks, queues and workers, as `--json` prints them and the HTTP API returns them. Fields are added and
//! never renamed.

use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::admin::diagnostics::doctor::CheckResult;
use crate::client::ScheduleInfo;
use crate::store::{ActionOutcome, CancelOutcome};
use crate::types::{
    AuditEntry, DeadLetter, ErrorGroup, Event, QueueLimits, QueueName, QueueStats, Record, ScheduleOrigin, Status,
    TaskId, TaskLimit, TaskSummary, Timing, WaitingGroup, WorkerId, WorkerInfo, attempt_limit, raw_json,
};
use crate::workflow::StepSummary;

/// Returns the object of a worker.
pub(crate) fn worker(worker: &WorkerInfo) -> Value {
    json!({
        "id": worker.id.as_str(),
        "queues": worker.queues,
        "tasks": worker.tasks,
        "concurrency": worker.concurrency,
        "running": worker.running,
        "hanging": worker.hanging,
        "stalled": worker.stalled,
        "version": worker.version,
        "longest": worker.longest,
        "started_at": worker.started_at,
        "seen_at": worker.seen_at,
    })
}

/// Returns the object of a queue: the count of each status, and of retries.
pub(crate) fn queue(queue: &QueueName, stats: &QueueStats) -> Value {
    let mut shape = json!({ "queue": queue, "retries": stats.retries });
    for status in Status::ALL {
        shape[status.as_str()] = stats.of(status).into();
    }
    shape
}

/// Returns the object of the limits of a queue; `null` means no limit.
pub(crate) fn limits(queue: &QueueName, limits: &QueueLimits) -> Value {
    let paused = limits
        .paused
        .as_ref()
        .map(|pause| json!({ "since": pause.since, "actor": pause.by.actor, "reason": pause.by.reason }));
    let group = |it: &WaitingGroup| json!({ "group": it.group, "waiting": it.waiting, "held_until": it.held_until });
    let task = |task: &TaskLimit| {
        json!({
            "task": task.task,
            "running": task.running,
            "limit": task.limit().bound(),
            "declared": task.declared,
            "set": task.set.map(|set| set.bound().map_or(Value::from("none"), Value::from)),
            "rate": task.rate().bound().map(|rate| rate.to_string()),
            "held_until": task.held_until,
            "held_back": task.held_back,
            "waiting_groups": task.waiting_groups,
            "busiest_groups": task.busiest_groups.iter().map(group).collect::<Vec<_>>(),
        })
    };
    json!({
        "queue": queue,
        "paused": paused,
        "depth": limits.depth,
        "max_depth": limits.max_depth,
        "running": limits.running,
        "concurrency": limits.concurrency,
        "rate": limits.rate.map(|rate| rate.to_string()),
        "tasks": limits.tasks.iter().map(task).collect::<Vec<_>>(),
    })
}

/// Returns the object of a listed task. `unknown`: no live worker has a function for it.
pub(crate) fn task(task: &TaskSummary, unknown: bool) -> Value {
    json!({
        "id": task.id,
        "task": task.task,
        "queue": task.id.queue(),
        "status": task.status,
        "attempt": task.attempt,
        "max_attempts": attempt_limit(task.max_attempts),
        "priority": task.priority,
        "enqueued_at": task.enqueued_at,
        "due_at": task.due_at,
        "waits_for": task.waits_for,
        "finished_at": task.finished_at,
        "cancel_requested": task.cancel_requested,
        "requeues": task.requeues,
        "unknown": unknown,
        "error": task.failure,
    })
}

/// Returns the object of a task's record, with its steps if it is a workflow.
pub(crate) fn record<'a>(record: &'a Record, steps: &'a [StepSummary]) -> impl Serialize + 'a {
    WithSteps { record, steps }
}

/// A record with the steps of the workflow, if it is one.
#[derive(Serialize)]
struct WithSteps<'a> {
    #[serde(flatten)]
    record: &'a Record,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    steps: &'a [StepSummary],
}

/// Returns the object of a dead letter.
pub(crate) fn dead_letter(letter: &DeadLetter) -> Value {
    json!({
        "id": letter.id,
        "task": letter.task,
        "queue": letter.id.queue(),
        "attempt": letter.attempt,
        "at": letter.at,
        "kind": letter.failure.kind,
        "message": letter.failure.message,
    })
}

/// Returns the object of dead letters with the same error.
pub(crate) fn error_group(queue: &QueueName, group: &ErrorGroup) -> Value {
    json!({
        "queue": queue,
        "task": group.task,
        "kind": group.kind,
        "message": group.message,
        "count": group.count,
        "first_at": group.first_at,
        "last_at": group.last_at,
        "example": group.example,
    })
}

/// Returns the object of a manual action.
pub(crate) fn audit_entry(entry: &AuditEntry) -> Value {
    json!({
        "at": entry.at,
        "queue": entry.queue,
        "action": entry.action.as_str(),
        "target": entry.target,
        "tasks": entry.tasks,
        "actor": entry.by.actor,
        "reason": entry.by.reason,
    })
}

/// Returns the object of an event.
pub(crate) fn event(event: &Event) -> Value {
    let of_task = |attempt| event.task.is_some().then_some(attempt);
    json!({
        "kind": event.kind.as_str(),
        "at": event.at,
        "task": event.task,
        "queue": event.task.as_ref().map(|task| task.queue().as_str()),
        "attempt": of_task(event.attempt),
        "worker": event.worker.as_ref().map(WorkerId::as_str),
    })
}

/// Returns the object of the result of a check.
pub(crate) fn check(result: &CheckResult) -> Value {
    let CheckResult { level, check, says, remedy } = result;
    json!({ "level": level.as_str(), "check": check, "says": says, "remedy": remedy })
}

/// Returns the object of a schedule.
pub(crate) fn schedule(info: &ScheduleInfo) -> impl Serialize {
    let (schedule, spec) = (&info.schedule, &info.schedule.spec);
    let (cron, zone, every) = match &spec.timing {
        Timing::Cron { expression, zone } => (Some(expression), Some(zone), None),
        Timing::Every(interval) => (None, None, Some(u64::try_from(interval.as_millis()).unwrap_or(u64::MAX))),
    };
    let rest = json!({
        "id": spec.id.to_string(),
        "queue": spec.id.queue(),
        "task": spec.task,
        "words": info.description,
        "cron": cron,
        "tz": zone,
        "every_ms": every,
        "missed": spec.missed.as_str(),
        "overlap": spec.overlap.as_str(),
        "origin": origin(schedule.origin),
        "paused": schedule.paused,
        "declared": schedule.declared,
        "next": info.next,
        "last": schedule.last,
        "last_task": schedule.last_task,
        "enqueued": schedule.enqueued,
        "skipped": schedule.skipped,
    });
    Shape { rest, payload: raw_json(&spec.payload) }
}

/// The object of a schedule. The arguments are kept unchanged.
#[derive(Serialize)]
struct Shape {
    #[serde(flatten)]
    rest: Value,
    payload: Box<RawValue>,
}

pub(crate) fn origin(origin: ScheduleOrigin) -> &'static str {
    match origin {
        ScheduleOrigin::Code => "code",
        ScheduleOrigin::Client => "client",
    }
}

/// Returns the object of the reply to a cancellation.
pub(crate) fn cancellation(id: &TaskId, outcome: CancelOutcome) -> Value {
    let (name, status) = match outcome {
        CancelOutcome::Cancelled => ("cancelled", None),
        CancelOutcome::Requested => ("requested", None),
        CancelOutcome::AlreadyFinished(status) => ("already_finished", Some(status)),
        CancelOutcome::NotFound => ("not_found", None),
    };
    json!({ "id": id, "outcome": name, "status": status })
}

/// Returns the name of an outcome in JSON.
pub(crate) fn outcome(outcome: &ActionOutcome) -> &'static str {
    match outcome {
        ActionOutcome::Done => "done",
        ActionOutcome::Requested => "requested",
        ActionOutcome::Unfit(_) => "unfit",
        ActionOutcome::Discarded => "discarded",
        ActionOutcome::Changed => "changed",
        ActionOutcome::KeyHeld(_) => "key_held",
        ActionOutcome::HasSteps => "has_steps",
        ActionOutcome::Pruned => "pruned",
        ActionOutcome::NotFound => "not_found",
    }
}
