//! Manual actions on many tasks in one transition.

use dtq_core::store::{ActionOutcome, ActionRequest, BATCH, RequeueFrom, Result, TaskAction};
use dtq_core::types::{ErrorKind, Failure, QueueName, Status};
use redis::Cmd;

use crate::library::{Function, LIBRARY};
use crate::{RedisStore, reply, task_format};

pub(super) async fn act(store: &RedisStore, request: &ActionRequest) -> Result<Vec<ActionOutcome>> {
    let mut answers = Vec::with_capacity(request.targets.len());
    while let Some(rest @ [_, ..]) = request.targets.get(answers.len()..) {
        // A call handles fewer targets if their payloads are large, but at least one.
        let targets = rest[..rest.len().min(BATCH)].to_vec();
        answers.extend(step(store, &ActionRequest { targets, ..request.clone() }).await?);
    }
    Ok(answers)
}

async fn step(store: &RedisStore, step: &ActionRequest) -> Result<Vec<ActionOutcome>> {
    let operation = step.action.audited_as().as_str();
    let (function, call) = match &step.action {
        TaskAction::Cancel { statuses, force } => {
            (&LIBRARY.cancel, cancel_call(store, step, statuses, if *force { "force" } else { "" }))
        }
        TaskAction::PurgeBacklog { statuses } => (&LIBRARY.cancel, cancel_call(store, step, statuses, "purge")),
        TaskAction::Requeue { from, payload, restart, cancel } => {
            let (statuses, discarded) = match from {
                RequeueFrom::DeadLetters => ("dead_lettered ", 0),
                RequeueFrom::Unsuccessful => ("dead_lettered failed cancelled expired ", 1),
                RequeueFrom::Finished => ("dead_lettered failed cancelled expired succeeded ", 1),
            };
            let mut call = begin(store, &LIBRARY.requeue, step);
            call.arg(statuses)
                .arg(discarded)
                .arg(payload.as_deref().map(task_format::payload_hash).unwrap_or_default())
                .arg(payload.as_deref().unwrap_or_default())
                .arg(u8::from(*restart));
            call.arg(if *cancel { format!("={}", cancellation_reason(step)) } else { String::new() });
            (&LIBRARY.requeue, with_targets(call, step))
        }
        TaskAction::RunNow => (&LIBRARY.run_now, with_targets(begin(store, &LIBRARY.run_now, step), step)),
        TaskAction::DropSignals => {
            (&LIBRARY.drop_signals, with_targets(begin(store, &LIBRARY.drop_signals, step), step))
        }
        TaskAction::Discard | TaskAction::Purge => {
            let mut call = begin(store, &LIBRARY.discard, step);
            call.arg(u8::from(step.action == TaskAction::Purge));
            (&LIBRARY.discard, with_targets(call, step))
        }
    };
    let answers = reply::texts(store.router.call(operation, function, &call).await?);
    let answers = answers.and_then(|answers| answers.iter().map(|answer| outcome(&step.queue, answer)).collect());
    answers
        .filter(|answers: &Vec<_>| !answers.is_empty())
        .ok_or_else(|| store.router.corrupt(operation, "an unexpected reply"))
}

/// Starts a call with the arguments that all actions have.
fn begin(store: &RedisStore, function: &Function, step: &ActionRequest) -> Cmd {
    let mut call = function.call(&store.keys.root(&step.queue));
    call.arg(store.router.options().event_log_size)
        .arg(&step.description)
        .arg(&step.actor.name)
        .arg(&step.actor.reason)
        .arg(u8::from(step.dry_run));
    call
}

fn with_targets(mut call: Cmd, step: &ActionRequest) -> Cmd {
    for target in &step.targets {
        call.arg(task_format::place(&target.id));
        match target.finished_at {
            Some(at) => call.arg(at.as_millis()),
            None => call.arg(""),
        };
    }
    call
}

/// The reason is stored as a failure of each task, so it has the same maximum length.
fn cancellation_reason(step: &ActionRequest) -> String {
    Failure::new(ErrorKind::Cancelled, step.actor.reason.as_str()).message
}

/// `mode`: see `lua/operations/cancel.lua`.
fn cancel_call(store: &RedisStore, step: &ActionRequest, statuses: &[Status], mode: &str) -> Cmd {
    let reason = cancellation_reason(step);
    let mut call = begin(store, &LIBRARY.cancel, step);
    call.arg(reason).arg(statuses.iter().map(|status| format!("{status} ")).collect::<String>()).arg(mode);
    with_targets(call, step)
}

fn outcome(queue: &QueueName, answer: &str) -> Option<ActionOutcome> {
    if let Some(holder) = answer.strip_prefix("unique ") {
        return Some(ActionOutcome::KeyConflict(task_format::task_id(queue, holder)?));
    }
    Some(match answer {
        "done" => ActionOutcome::Done,
        "requested" | "requested_before" => ActionOutcome::Requested,
        "not_found" => ActionOutcome::NotFound,
        "changed" => ActionOutcome::Changed,
        "discarded" => ActionOutcome::Discarded,
        "pruned" => ActionOutcome::Pruned,
        "damaged" => ActionOutcome::Damaged,
        "no_signals" => ActionOutcome::NoUnreadableSignals,
        "steps" => ActionOutcome::HasSteps,
        status => ActionOutcome::InvalidStatus(task_format::status(status)?),
    })
}
