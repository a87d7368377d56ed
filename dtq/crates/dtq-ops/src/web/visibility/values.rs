//! Removes values from what the store has returned, before it is shown.

use bytes::Bytes;
use dtq_core::build;
use dtq_core::types::{AuditAction, AuditEntry, ErrorKind, Failure, Record, TaskSummary};
use dtq_runtime::workflow::{HistoryEvent, HistoryEventKind, WorkflowHistory};

use crate::diagnostics::finding::Kind;
use crate::web::Role;

/// Returns a task as a role sees it.
pub(in crate::web) fn record(mut task: Record, role: Role) -> Record {
    match role {
        Role::Operate => task,
        Role::Submit => {
            for attempt in &mut task.attempts {
                // The error of a workflow may quote that of a step, which can be of any kind.
                let may_quote_a_step = task.policy.workflow && attempt.failure.kind != ErrorKind::Superseded;
                if may_quote_a_step || !is_about_the_task(attempt.failure.kind) {
                    attempt.failure = Failure::new(attempt.failure.kind, "");
                }
            }
            task
        }
        // Every field is named, so that a new one cannot reach the dashboard unnoticed.
        Role::Read => build!(Record {
            id: task.id,
            task: task.task,
            status: task.status,
            attempt: task.attempt,
            crashes: task.crashes,
            priority: task.priority,
            policy: task.policy,
            metadata: task.metadata,
            enqueued_at: task.enqueued_at,
            due_at: task.due_at,
            waits_for: task.waits_for,
            parent: task.parent,
            blocked_by: task.blocked_by,
            is_ordered: task.is_ordered,
            order: task.order,
            submitter: task.submitter,
            is_shared: task.is_shared,
            step_deadline: None,
            step_kind: task.step_kind,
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
        }),
    }
}

/// Returns false for failures whose message may have an operator's reason, or the name of a worker.
fn is_about_the_task(kind: ErrorKind) -> bool {
    use ErrorKind::{Error, Expired, Permanent, RateLimited, Retry, Superseded, Timeout, Undecodable, Unencodable};

    matches!(kind, Error | Permanent | Retry | RateLimited | Timeout | Undecodable | Unencodable | Superseded | Expired)
}

/// Returns listed tasks as a role sees them.
pub(in crate::web) fn summaries(tasks: Vec<TaskSummary>, role: Role) -> Vec<TaskSummary> {
    let restricted = |task: TaskSummary| {
        build!(TaskSummary {
            id: task.id,
            task: task.task,
            status: task.status,
            attempt: task.attempt,
            policy: task.policy,
            priority: task.priority,
            enqueued_at: task.enqueued_at,
            status_since: task.status_since,
            metadata: task.metadata,
            group: task.group,
            due_at: task.due_at,
            waits_for: task.waits_for,
            finished_at: task.finished_at,
            last_failure: task.last_failure,
            requeues: task.requeues,
            requeued_at: task.requeued_at,
            is_step: task.is_step,
            has_on_failure: task.has_on_failure,
            cancel_requested: task.cancel_requested,

            payload_preview: String::new(),
            idempotency_key: None,
            unique_key: None,
        })
    };
    if role == Role::Operate { tasks } else { tasks.into_iter().map(restricted).collect() }
}

/// Returns the history of a workflow as a role sees it. A submitter owns the workflow, but not its steps.
pub(in crate::web) fn history(mut history: WorkflowHistory, role: Role) -> WorkflowHistory {
    use HistoryEventKind::{Enqueue, OnFailure, Patch, Signal, Timer};

    if role != Role::Operate {
        history.events = history.events.into_iter().map(HistoryEvent::without_data).collect();
    }
    if role != Role::Submit {
        return history;
    }
    for event in &mut history.events {
        // The name of a cancellation is its reason.
        if !event.kind.is_step() && !matches!(event.kind, Enqueue | Timer | Signal | Patch | OnFailure) {
            event.name.clear();
        }
        if let Some(error) = &mut event.error {
            error.message.clear();
        }
        event.attempts.clear();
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

/// Returns true if a role sees the details of a problem. Those of the store and the outbox can quote addresses and
/// payloads.
pub(in crate::web) fn shows_details(kind: Kind, role: Role) -> bool {
    role == Role::Operate
        || matches!(
            kind,
            Kind::NoWorker
                | Kind::StalledWorker
                | Kind::Stalled
                | Kind::FailingTask
                | Kind::FailingVersion
                | Kind::FailingGroups
                | Kind::Handled
                | Kind::AwaitingRetry
                | Kind::BlockedWorkflow
                | Kind::UnreadableSignal
                | Kind::UnfinishedSaga
                | Kind::HeldGroup
                | Kind::MissingKey
                | Kind::Undecodable
                | Kind::Full
                | Kind::Expiring
                | Kind::Behind
                | Kind::Paused
                | Kind::Stopped
                | Kind::PausedGroup
                | Kind::StoppedGroup
                | Kind::DeadLetters
                | Kind::UnknownTask
                | Kind::BlockedWorker
                | Kind::LongRunning
                | Kind::LateSchedule
                | Kind::OutboxSlow
                | Kind::Memory
                | Kind::MixedVersions
        )
}
