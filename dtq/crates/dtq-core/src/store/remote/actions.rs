//! Manual actions on tasks.

use serde_json::{Value, json};

use super::{Fields, Request, Transport, audit, instant, millis};
use crate::store::{ActionOutcome, ActionRequest, BATCH, RequeueFrom, Result, Target, TaskAction};
use crate::types::{ErrorKind, Failure, Status};

pub(super) async fn act(store: &dyn Transport, request: &ActionRequest) -> Result<Vec<ActionOutcome>> {
    let mut outcomes = Vec::with_capacity(request.targets.len());
    // A call may handle fewer targets than it gets if they are large or slow, but at least one.
    while outcomes.len() < request.targets.len() {
        let rest = &request.targets[outcomes.len()..];
        let reply = match store.send(for_targets(store, request, &rest[..rest.len().min(BATCH)])).await {
            Err(error) if !outcomes.is_empty() && !request.dry_run => return Err(error.after_partial_success()),
            reply => reply?,
        };
        outcomes.extend(reply.read("the outcomes", |reply| {
            reply.items().map(read_outcome).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
        })?);
    }
    Ok(outcomes)
}

fn for_targets(store: &dyn Transport, request: &ActionRequest, targets: &[Target]) -> Request {
    let ActionRequest { queue, action, description, actor, dry_run, .. } = request;
    let mut call = Request::in_queue(operation_of(action), queue).labelled(action.audited_as().as_str());
    if let TaskAction::Requeue { payload: Some(payload), payload_hash, .. } = action {
        let hash = payload_hash.unwrap_or_else(|| crate::internal::canonical::payload_hash(payload));
        let position = call.attach(payload.clone());
        call = call.with(json!({ "payload": position })).with(store.fingerprint(payload, hash));
    }
    let target = |target: &Target| json!({ "id": target.id, "finished_at": target.finished_at.map(instant) });
    call.with(action_fields(action)).with(json!({
        "targets": Value::from_iter(targets.iter().map(target)),
        "reason": cancel_reason(&actor.reason),
        "dry_run": dry_run,
        // An action without an actor is not audited.
        "audit": (!actor.name.is_empty()).then(|| audit(action.audited_as(), description, actor)),
    }))
}

fn operation_of(action: &TaskAction) -> &'static str {
    match action {
        TaskAction::Cancel { .. } | TaskAction::PurgeBacklog { .. } => "cancel",
        TaskAction::Requeue { .. } => "requeue",
        TaskAction::RunNow => "run_now",
        TaskAction::Change(_) => "change",
        TaskAction::DropSignals(_) => "drop_signals",
        TaskAction::Discard | TaskAction::Purge => "discard",
    }
}

/// Returns the `name` of an action, the `statuses` of the tasks to which it applies, and its options.
pub fn action_fields(action: &TaskAction) -> Value {
    match action {
        TaskAction::Cancel { statuses, force } => {
            json!({ "name": "cancel", "statuses": unfinished_among(statuses), "force": force })
        }
        TaskAction::PurgeBacklog { statuses } => {
            json!({ "name": "purge_backlog", "statuses": unfinished_among(statuses) })
        }
        TaskAction::RunNow => json!({ "name": "run_now", "statuses": [Status::Delayed, Status::Retrying] }),
        TaskAction::Change(changes) => json!({
            "name": "change",
            "statuses": Status::BACKLOG,
            "priority": changes.priority,
            "delay_ms": changes.due.duration().map(millis),
            "due_at_ms": changes.due.instant().map(instant),
            "max_attempts": changes.max_attempts,
            "max_crashes": changes.max_crashes,
            "ttl_ms": changes.ttl.map(millis),
            "retention_ms": changes.retention.map(millis),
            "dead_letter": changes.dead_letter,
        }),
        TaskAction::DropSignals(name) => {
            json!({ "name": "drop_signals", "statuses": Status::UNFINISHED, "signal": name })
        }
        TaskAction::Discard => on_dead_letters("discard"),
        TaskAction::Purge => on_dead_letters("purge"),
        TaskAction::Requeue { from, mode, .. } => {
            let is_discarded = false;
            let statuses = Vec::from_iter(Status::ALL.into_iter().filter(|&status| from.allows(status, is_discarded)));
            let includes_discarded = *from != RequeueFrom::DeadLetters;
            json!({ "name": "requeue", "mode": mode, "statuses": statuses, "includes_discarded": includes_discarded })
        }
    }
}

/// As in [`TaskAction::Cancel`], an empty list selects all unfinished statuses.
fn unfinished_among(selected: &[Status]) -> Vec<Status> {
    Status::UNFINISHED.into_iter().filter(|status| selected.is_empty() || selected.contains(status)).collect()
}

fn on_dead_letters(name: &str) -> Value {
    json!({ "name": name, "statuses": [Status::DeadLettered], "includes_discarded": false })
}

/// Truncates the reason for a cancellation, which is stored as an error message and has the same limit.
pub fn cancel_reason(reason: &str) -> String {
    Failure::new(ErrorKind::Cancelled, reason).message
}

fn read_outcome(fields: Fields<'_>) -> Option<ActionOutcome> {
    Some(match fields.text("outcome")? {
        "done" => ActionOutcome::Done,
        // The audit log counts only the first request.
        "requested" | "requested_before" => ActionOutcome::Requested,
        "too_late" => ActionOutcome::TooLate,
        "protected" => ActionOutcome::Protected,
        "discarded" => ActionOutcome::Discarded,
        "changed" => ActionOutcome::Changed,
        "key_conflict" => ActionOutcome::KeyConflict(fields.get("other")?),
        "superseded" => ActionOutcome::Superseded { by: fields.get("other")?, discarded: false },
        "obsolete" => ActionOutcome::Superseded { by: fields.get("other")?, discarded: true },
        "has_steps" => ActionOutcome::HasSteps,
        "unchangeable" => ActionOutcome::Unchangeable(fields.get("other")?),
        "no_unreadable_signals" => ActionOutcome::NoUnreadableSignals,
        "pruned" => ActionOutcome::Pruned,
        "damaged" => ActionOutcome::Damaged,
        "not_found" => ActionOutcome::NotFound,
        _ => ActionOutcome::InvalidStatus(fields.get("outcome")?),
    })
}
