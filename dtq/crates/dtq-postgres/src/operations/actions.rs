//! The client's side of actions.sql.

use dtq_core::store::{
    ActionOutcome, ActionRequest, ChangeRefusal, RequeueFrom, RequeueMode, Result, Target, TaskAction,
};
use dtq_core::types::{Status, TaskId, Timestamp};
use serde::Deserialize;
use serde_json::Value;

use super::admin::audit_json;
use super::enqueue::fingerprint;
use super::settle::cancel_reason;
use crate::PostgresStore;
use crate::json::{merge, millis, object};

#[derive(Deserialize)]
#[serde(tag = "outcome", content = "other", rename_all = "snake_case")]
enum Outcome {
    Done,
    Requested,
    /// The cancellation was already requested. `act` leaves such a task out of the audit log's count.
    RequestedBefore,
    InvalidStatus(Status),
    Discarded,
    Changed,
    KeyConflict(TaskId),
    Superseded(TaskId),
    /// Superseded, and therefore discarded.
    Obsolete(TaskId),
    Unchangeable(ChangeRefusal),
    NoUnreadableSignals,
    Pruned,
    HasSteps,
    Protected,
    TooLate,
    NotFound,
}

impl PostgresStore {
    pub(super) async fn act_on(&self, request: &ActionRequest, targets: Vec<&Target>) -> Result<Vec<ActionOutcome>> {
        let ActionRequest { queue, action, description, actor, dry_run, .. } = request;
        let target_json =
            |target: &Target| object! { "id": target.id, "finished_at": target.finished_at.map(Timestamp::as_millis) };
        // An action without an actor is not audited.
        let audit =
            if actor.name.is_empty() { None } else { Some(audit_json(action.audited_as(), description, actor)) };
        let common = object! {
            "targets": Value::from_iter(targets.into_iter().map(target_json)),
            "reason": cancel_reason(&actor.reason),
            "dry_run": dry_run,
            "audit": audit,
        };
        let payload = if let TaskAction::Requeue { payload, .. } = action { payload.as_ref() } else { None };
        let outcomes: Vec<Outcome> = self
            .call("act", merge(common, action_json(action)))
            .labelled(action.audited_as().as_str())
            .in_queue(queue)
            .attach([payload])
            .send()
            .await?;
        Ok(outcomes.into_iter().map(ActionOutcome::from).collect())
    }
}

/// Returns the fields of the SQL type `action` that depend on the kind of action.
pub(super) fn action_json(action: &TaskAction) -> Value {
    match action {
        TaskAction::Cancel { statuses, force } => merge(on_unfinished("cancel", statuses), object! { "force": force }),
        TaskAction::PurgeBacklog { statuses } => on_unfinished("purge_backlog", statuses),
        TaskAction::RunNow => on_unfinished("run_now", &[Status::Delayed, Status::Retrying]),
        TaskAction::Change(changes) => merge(
            on_unfinished("change", &Status::BACKLOG),
            object! {
                "priority": changes.priority,
                "delay_ms": changes.due.duration().map(millis),
                "due_at_ms": changes.due.instant().map(Timestamp::as_millis),
                "max_attempts": changes.max_attempts,
            },
        ),
        TaskAction::DropSignals => on_unfinished("drop_signals", &Status::UNFINISHED),
        TaskAction::Discard => on_dead_letters("discard"),
        TaskAction::Purge => on_dead_letters("purge"),
        TaskAction::Requeue { from, payload, mode, .. } => {
            let mode = match mode {
                RequeueMode::Continue => "continue",
                RequeueMode::Restart => "restart",
                RequeueMode::Cancel => "cancel",
                RequeueMode::SkipFailed => "skip_failed",
            };
            let fields = requeue_json(*from, mode);
            match payload {
                Some(payload) => merge(fields, fingerprint(payload)),
                None => fields,
            }
        }
    }
}

/// As in [`TaskAction::Cancel`], an empty list selects all unfinished statuses.
fn on_unfinished(name: &str, selected: &[Status]) -> Value {
    let statuses = Status::UNFINISHED.into_iter().filter(|status| selected.is_empty() || selected.contains(status));
    object! { "name": name, "statuses": Vec::from_iter(statuses) }
}

fn on_dead_letters(name: &str) -> Value {
    object! { "name": name, "statuses": [Status::DeadLettered], "includes_discarded": false }
}

fn requeue_json(from: RequeueFrom, mode: &str) -> Value {
    let is_discarded = false;
    let statuses = Vec::from_iter(Status::ALL.into_iter().filter(|&status| from.allows(status, is_discarded)));
    let includes_discarded = from != RequeueFrom::DeadLetters;
    object! { "name": "requeue", "mode": mode, "statuses": statuses, "includes_discarded": includes_discarded }
}

impl From<Outcome> for ActionOutcome {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Done => Self::Done,
            Outcome::Requested | Outcome::RequestedBefore => Self::Requested,
            Outcome::InvalidStatus(status) => Self::InvalidStatus(status),
            Outcome::Discarded => Self::Discarded,
            Outcome::Changed => Self::Changed,
            Outcome::KeyConflict(owner) => Self::KeyConflict(owner),
            Outcome::Superseded(by) => Self::Superseded { by, discarded: false },
            Outcome::Obsolete(by) => Self::Superseded { by, discarded: true },
            Outcome::NoUnreadableSignals => Self::NoUnreadableSignals,
            Outcome::Unchangeable(reason) => Self::Unchangeable(reason),
            Outcome::Pruned => Self::Pruned,
            Outcome::HasSteps => Self::HasSteps,
            Outcome::Protected => Self::Protected,
            Outcome::TooLate => Self::TooLate,
            Outcome::NotFound => Self::NotFound,
        }
    }
}
