//! Removes values from what the store has returned, before it is shown.

use bytes::Bytes;
use dtq_core::types::{AuditAction, AuditEntry, ErrorKind, Failure, NonExhaustive, Record};
use dtq_runtime::workflow::{HistoryEventKind, WorkflowHistory};

use crate::diagnostics::Kind;
use crate::web::Role;

/// Returns a task as a role sees it.
pub(in crate::web) fn record(mut task: Record, role: Role) -> Record {
    match role {
        Role::Operate => task,
        Role::Submit => {
            for attempt in &mut task.attempts {
                attempt.failure = Failure::new(attempt.failure.kind, message_for_submitter(&attempt.failure));
            }
            task
        }
        // Every field is named, so that a new one cannot reach the dashboard unnoticed.
        Role::Read => Record {
            id: task.id,
            task: task.task,
            status: task.status,
            attempt: task.attempt,
            priority: task.priority,
            policy: task.policy,
            metadata: task.metadata,
            enqueued_at: task.enqueued_at,
            due_at: task.due_at,
            waits_for: task.waits_for,
            parent: task.parent,
            is_shared: task.is_shared,
            on_failure: task.on_failure,
            started_at: task.started_at,
            worker: task.worker,
            finished_at: task.finished_at,
            attempts: task.attempts,
            cancel_requested: task.cancel_requested,
            group: task.group,
            requeued: task.requeued,
            discarded_at: task.discarded_at,

            payload: Bytes::new(),
            result: None,
            idempotency_key: None,
            unique_key: None,
            progress: None,
            log: Vec::new(),
            checkpoint: None,
            _non_exhaustive: NonExhaustive,
        },
    }
}

/// Returns the message of a failure if it is about the task itself. Others have an operator's reason, or the name of a worker.
fn message_for_submitter(failure: &Failure) -> &str {
    use ErrorKind::{Error, Expired, Permanent, RateLimited, Retry, Superseded, Timeout, Undecodable, Unencodable};

    match failure.kind {
        Error | Permanent | Retry | RateLimited | Timeout | Undecodable | Unencodable | Superseded | Expired => {
            before_step_message(&failure.message).unwrap_or(&failure.message)
        }
        _ => "",
    }
}

/// If a workflow has passed on a `StepError`, returns the text before the step's own message, which may be of any kind.
fn before_step_message(message: &str) -> Option<&str> {
    let step = message.find("step `")?;
    Some(&message[..step + message[step..].find(": ")?])
}

/// Returns the history of a workflow as a role sees it. A submitter owns the workflow, but not its steps.
pub(in crate::web) fn history(mut history: WorkflowHistory, role: Role) -> WorkflowHistory {
    use HistoryEventKind::{Enqueue, OnFailure, Patch, Signal, Step, Timer};

    if role != Role::Submit {
        return history;
    }
    for event in &mut history.events {
        // The name of a cancellation is its reason.
        if !matches!(event.kind, Step | Enqueue | Timer | Signal | Patch | OnFailure) {
            event.name.clear();
        }
        if let Some(error) = &mut event.error {
            error.message.clear();
        }
    }
    history
}

/// Returns a manual action as a role sees it. The target of a bulk action is a filter, which can quote payloads.
pub(in crate::web) fn audit_entry(mut entry: AuditEntry, role: Role) -> AuditEntry {
    let has_plain_target = matches!(
        entry.action,
        AuditAction::Prune
            | AuditAction::Pause
            | AuditAction::Resume
            | AuditAction::SetLimits
            | AuditAction::AddSchedule
            | AuditAction::ChangeSchedule
            | AuditAction::PauseSchedule
            | AuditAction::ResumeSchedule
            | AuditAction::RemoveSchedule
            | AuditAction::RunSchedule
    );
    if role != Role::Operate && !has_plain_target && entry.task_id().is_none() {
        entry.target = "tasks".to_owned();
    }
    entry
}

/// Returns true if a role sees the details of a problem. Those of the store and the outbox can quote addresses and payloads.
pub(in crate::web) fn shows_details(kind: Kind, role: Role) -> bool {
    role == Role::Operate
        || matches!(
            kind,
            Kind::NoWorker
                | Kind::StalledWorker
                | Kind::Stalled
                | Kind::Failing
                | Kind::FailingTask
                | Kind::BlockedWorkflow
                | Kind::UnreadableSignal
                | Kind::HeldGroup
                | Kind::MissingKey
                | Kind::Expiring
                | Kind::Behind
                | Kind::Paused
                | Kind::Stopped
                | Kind::Failed
                | Kind::UnknownTask
                | Kind::FailingForLong
                | Kind::StuckWorkflow
                | Kind::BlockedWorker
                | Kind::LongRunning
                | Kind::LateSchedule
                | Kind::OutboxSlow
                | Kind::Memory
                | Kind::MixedVersions
        )
}
