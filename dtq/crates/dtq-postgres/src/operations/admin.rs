//! The calls of operators.

use async_trait::async_trait;
use dtq_core::build;
use dtq_core::store::{
    ActionOutcome, ActionRequest, AdminStore, AuditQuery, BATCH, DEFAULT_RETENTION_SIZE, ListedTasks, OverrideQuery,
    PruneReply, PruneReport, PruneRequest, QueueChange, QueueRequest, Result, StoreError, TaskQuery,
};
use dtq_core::types::{Actor, AuditAction, AuditEntry, GroupOverride, QueueLimits, QueueName};
use serde::Deserialize;
use serde_json::Value;

use super::limits::{self, QueueDescription, StoredOverride};
use super::telemetry::Counts;
use crate::PostgresStore;
use crate::call::{in_batches, partially_applied};
use crate::json::{Time, bigint, merge, millis, object};

#[derive(Deserialize)]
struct Pruned {
    tasks: u64,
    freed_bytes: u64,
    kept_bytes: u64,
}

#[derive(Deserialize)]
struct StoredEntry {
    number: i64,
    at: Time,
    tasks: u64,
    action: String,
    target: String,
    actor: String,
    reason: String,
}

pub(super) fn audit_json(action: AuditAction, target: &str, actor: &Actor) -> Value {
    object! { "action": action.as_str(), "target": target, "actor": actor.name, "reason": actor.reason }
}

#[async_trait]
impl AdminStore for PostgresStore {
    async fn queues(&self) -> Result<Vec<QueueName>> {
        let names: Vec<String> = self.call("queues", ()).send().await?;
        names.iter().map(|name| QueueName::new(name).map_err(|error| self.corrupt("queues", error))).collect()
    }

    async fn list(&self, query: TaskQuery) -> Result<ListedTasks> {
        self.list_tasks(&query).await
    }

    async fn act(&self, request: ActionRequest) -> Result<Vec<ActionOutcome>> {
        in_batches(&request.targets, |_| &request.queue, |_| None, |_, targets| self.act_on(&request, targets)).await
    }

    async fn change_queue(&self, request: QueueRequest) -> Result<bool> {
        let QueueRequest { queue, group, change, actor } = &request;
        let (action, change) = match change {
            QueueChange::Paused(true) => (AuditAction::Pause, object! { "paused": true }),
            QueueChange::Paused(false) => (AuditAction::Resume, object! { "paused": false }),
            QueueChange::Limits(changes) => (AuditAction::SetLimits, limits::patches(changes, group.is_some())),
        };
        let common = object! { "group": group, "audit": audit_json(action, &request.description(), actor) };
        let has_changed = self.call("change_queue", merge(common, change)).in_queue(queue).send().await?;
        if has_changed && group.is_none() && action == AuditAction::Resume {
            // Resuming a queue also ends the cooldowns of its groups, one batch in each call.
            let end_cooldowns = || self.call("end_group_cooldowns", ()).in_queue(queue).send::<usize>();
            while end_cooldowns().await.map_err(partially_applied)? == BATCH {}
        }
        Ok(has_changed)
    }

    async fn limits(&self, queue: &QueueName) -> Result<QueueLimits> {
        let description: Option<QueueDescription> = self.call("limits", ()).in_queue(queue).send().await?;
        Ok(description.map(QueueLimits::from).unwrap_or_default())
    }

    async fn group_overrides(&self, query: OverrideQuery) -> Result<Vec<GroupOverride>> {
        let request = object! { "from": query.from, "limit": bigint(query.limit) };
        let overrides: Vec<StoredOverride> =
            self.call("group_overrides", request).in_queue(&query.queue).send().await?;
        Ok(overrides.into_iter().map(GroupOverride::from).collect())
    }

    async fn prune(&self, request: PruneRequest) -> Result<PruneReply> {
        let keep = request.keep.unwrap_or(DEFAULT_RETENTION_SIZE);
        let audit = request.actor.map(|actor| audit_json(AuditAction::Prune, &PruneRequest::description(keep), &actor));
        // An operator expects an exact result, while a worker prunes again soon.
        let sees_all = audit.is_some();
        let call = self.call(
            "prune",
            object! { "keep": bigint(keep), "min_age_ms": millis(request.min_age), "sees_all": sees_all, "audit": audit },
        );
        let Pruned { tasks, freed_bytes, kept_bytes } = call.in_queue(&request.queue).send().await?;
        Ok(PruneReply { report: build!(PruneReport { tasks, freed_bytes, kept_bytes }), keep })
    }

    async fn prunable_bytes(&self, queue: &QueueName) -> Result<u64> {
        Ok(self.call("counts", ()).in_queue(queue).send::<Counts>().await?.get("prunable_bytes"))
    }

    async fn audit(&self, query: AuditQuery) -> Result<Vec<AuditEntry>> {
        let before: i64 = match query.before {
            Some(text) => text.parse().map_err(|_| StoreError::InvalidCursor(text))?,
            None => i64::MAX,
        };
        let call =
            self.call("audit", object! { "before": before, "limit": bigint(query.limit) }).in_queue(&query.queue);
        let read = |entry: StoredEntry| {
            build!(AuditEntry {
                position: entry.number.to_string(),
                at: entry.at.into(),
                queue: query.queue.clone(),
                action: AuditAction::from_name(&entry.action),
                target: entry.target,
                tasks: entry.tasks,
                actor: Actor::new(entry.actor, entry.reason),
            })
        };
        Ok(call.send::<Vec<_>>().await?.into_iter().map(read).collect())
    }
}
