//! Manual actions on many tasks in one transition.

use dtq_core::store::{ActionOutcome, ActionRequest, BATCH, RequeueFrom, RequeueMode, Result, Target, TaskAction};
use dtq_core::types::{ErrorKind, Failure, QueueName, Status, Timestamp};
use serde_json::{Value, json};

use crate::RedisStore;
use crate::library::{Function, LIBRARY};
use crate::protocol::{Fields, Request, audit};
use crate::task_format;

pub(super) async fn act(store: &RedisStore, request: &ActionRequest) -> Result<Vec<ActionOutcome>> {
    let mut outcomes = Vec::with_capacity(request.targets.len());
    while outcomes.len() < request.targets.len() {
        let rest = &request.targets[outcomes.len()..];
        let reply = for_targets(store, request, &rest[..rest.len().min(BATCH)]).send(&store.router).await?;
        outcomes.extend(reply.read("the outcomes", |reply| {
            let all: Vec<_> =
                reply.objects("outcomes").map(|one| outcome(&request.queue, one)).collect::<Option<_>>()?;
            // A call handles fewer targets if their payloads are large, but at least one.
            if all.is_empty() { None } else { Some(all) }
        })?);
    }
    Ok(outcomes)
}

fn for_targets(store: &RedisStore, request: &ActionRequest, targets: &[Target]) -> Request {
    let name = request.action.audited_as().as_str();
    let target = |target: &Target| {
        let finished_at = target.finished_at.map(Timestamp::as_millis);
        json!({ "id": task_format::local_id(&target.id), "finished_at": finished_at })
    };
    for_action(store, request).named(name).with(json!({
        "action": name,
        "audit": audit(&request.description, &request.actor),
        "dry_run": request.dry_run,
        "targets": Value::from_iter(targets.iter().map(target)),
    }))
}

fn for_action(store: &RedisStore, request: &ActionRequest) -> Request {
    let start = |function: &'static Function| {
        store.request(if request.dry_run { function.dry_run() } else { function }, &request.queue)
    };
    // The reason of a cancellation is stored as a failure of each task, so it has the same maximum length.
    let reason = Failure::new(ErrorKind::Cancelled, request.actor.reason.as_str()).message;
    let cancel = |statuses: &[Status]| start(&LIBRARY.cancel).with(json!({ "reason": reason, "statuses": statuses }));
    match &request.action {
        TaskAction::Cancel { statuses, force } => cancel(statuses).with(json!({ "force": force, "delete": false })),
        TaskAction::PurgeBacklog { statuses } => cancel(statuses).with(json!({ "force": false, "delete": true })),
        TaskAction::Requeue { from, payload, mode, .. } => {
            let applies_to = |status: &Status| match from {
                RequeueFrom::DeadLetters => *status == Status::DeadLettered,
                RequeueFrom::Unsuccessful => status.is_terminal() && *status != Status::Succeeded,
                RequeueFrom::Finished => status.is_terminal(),
            };
            let cancel_reason = if *mode == RequeueMode::Cancel { Some(&reason) } else { None };
            let mut requeue = start(&LIBRARY.requeue);
            let fields = json!({
                "statuses": Vec::from_iter(Status::ALL.into_iter().filter(applies_to)),
                "includes_discarded": *from != RequeueFrom::DeadLetters,
                "payload": payload.clone().map(|payload| requeue.attach(payload)),
                "payload_hash": payload.as_deref().map(task_format::payload_hash),
                "mode": mode,
                "cancel": cancel_reason,
            });
            requeue.with(fields)
        }
        TaskAction::RunNow => start(&LIBRARY.run_now),
        TaskAction::Change(changes) => start(&LIBRARY.change).with(json!({
            "priority": changes.priority,
            "delay": changes.due.duration().map(task_format::millis),
            "at": changes.due.instant().map(task_format::instant),
            "max_attempts": changes.max_attempts,
        })),
        TaskAction::DropSignals => start(&LIBRARY.drop_signals),
        TaskAction::Discard => start(&LIBRARY.discard),
        TaskAction::Purge => start(&LIBRARY.discard).with(json!({ "delete": true })),
    }
}

fn outcome(queue: &QueueName, fields: Fields<'_>) -> Option<ActionOutcome> {
    Some(match fields.text("outcome")? {
        "key_conflict" => ActionOutcome::KeyConflict(fields.task_id(queue, "owner")?),
        word @ ("superseded" | "obsolete") => {
            ActionOutcome::Superseded { by: fields.task_id(queue, "owner")?, discarded: word == "obsolete" }
        }
        "done" => ActionOutcome::Done,
        "requested" | "requested_before" => ActionOutcome::Requested,
        "too_late" => ActionOutcome::TooLate,
        "protected" => ActionOutcome::Protected,
        "not_found" => ActionOutcome::NotFound,
        "changed" => ActionOutcome::Changed,
        "discarded" => ActionOutcome::Discarded,
        "pruned" => ActionOutcome::Pruned,
        "damaged" => ActionOutcome::Damaged,
        "no_signals" => ActionOutcome::NoUnreadableSignals,
        "steps" => ActionOutcome::HasSteps,
        word => match task_format::status(word) {
            Some(status) => ActionOutcome::InvalidStatus(status),
            None => ActionOutcome::Unchangeable(serde_json::from_value(word.into()).ok()?),
        },
    })
}
