//! The calls of operators, and the dashboard's sessions.

use std::time::Duration;

use async_trait::async_trait;
use serde_json::json;

use super::{Fields, Request, Transport, actions, audit, count, limits, millis};
use crate::store::{
    ActionOutcome, ActionRequest, AdminStore, KeyMatches, OverrideQuery, PruneReply, PruneReport, PruneRequest,
    QueueChange, QueueRequest, Result, SessionId, SessionStore, StoreError, override_text,
};
use crate::types::{AuditAction, GroupOverride, QueueLimits, QueueName};

#[async_trait]
impl<T: Transport> AdminStore for T {
    async fn find_by_key(&self, queue: &QueueName, key: &str) -> Result<KeyMatches> {
        let reply = self.send(Request::in_queue("find_by_key", queue).with(json!({ "key": key }))).await?;
        reply.read("the tasks with this key", read_matches)
    }

    async fn act(&self, request: ActionRequest) -> Result<Vec<ActionOutcome>> {
        actions::act(self, &request).await
    }

    async fn change_queue(&self, request: QueueRequest) -> Result<bool> {
        let mut reply = self.send(queue_change(&request)).await?;
        let has_changed = reply.fields().flag("has_changed");
        // Resuming a queue also ends the cooldowns of its groups, which may take several calls.
        while reply.fields().flag("has_more") {
            let more = Request::in_queue("end_group_cooldowns", &request.queue);
            reply = self.send(more).await.map_err(StoreError::after_partial_success)?;
        }
        Ok(has_changed)
    }

    async fn limits(&self, queue: &QueueName) -> Result<QueueLimits> {
        self.send(Request::in_queue("limits", queue)).await?.read(format_args!("the limits of {queue:?}"), limits::read)
    }

    async fn group_overrides(&self, OverrideQuery { queue, from, limit }: OverrideQuery) -> Result<Vec<GroupOverride>> {
        let request = Request::in_queue("group_overrides", &queue).with(json!({ "from": from, "limit": count(limit) }));
        let read = |found: Fields<'_>| Some(override_text::read(found.get("group")?, found.text("json")?));
        self.send(request).await?.read("the overrides of groups", |reply| reply.items().map(read).collect())
    }

    async fn prune(&self, PruneRequest { queue, keep, min_age, actor }: PruneRequest) -> Result<PruneReply> {
        let keep = match keep {
            Some(keep) => keep,
            None => self.default_retention_size(&queue).await?,
        };
        let request = Request::in_queue("prune", &queue).with(json!({
            "keep": i64::try_from(keep).unwrap_or(i64::MAX),
            "min_age_ms": millis(min_age),
            "audit": actor.map(|actor| audit(AuditAction::Prune, &PruneRequest::description(keep), &actor)),
        }));
        let report = self.send(request).await?.read("the sizes of the records", read_prune_report)?;
        Ok(PruneReply { report, keep })
    }

    async fn prunable_bytes(&self, queue: &QueueName) -> Result<u64> {
        self.send(Request::in_queue("prunable_bytes", queue)).await?.read("the size of the records", Fields::parse)
    }
}

fn read_matches(reply: Fields<'_>) -> Option<KeyMatches> {
    let mut found = KeyMatches::default();
    for task in reply.items() {
        if task.flag("is_unique") {
            found.unique.entry(task.get("name")?).or_default().push(task.get("id")?);
        } else {
            found.idempotent.insert(task.get("name")?, task.get("id")?);
        }
    }
    Some(found)
}

fn queue_change(request: &QueueRequest) -> Request {
    let QueueRequest { queue, group, change, actor } = request;
    let (operation, action, fields) = match change {
        QueueChange::Paused(true) => ("pause", AuditAction::Pause, json!({ "paused": true })),
        QueueChange::Paused(false) => ("pause", AuditAction::Resume, json!({ "paused": false })),
        QueueChange::Limits(changes) => {
            ("set_limits", AuditAction::SetLimits, json!({ "changes": limits::write_changes(changes) }))
        }
    };
    let common = json!({ "group": group, "audit": audit(action, &request.description(), actor) });
    let request = Request { creates_queue: true, ..Request::in_queue(operation, queue) };
    request.labelled("change_queue").with(fields).with(common)
}

fn read_prune_report(reply: Fields<'_>) -> Option<PruneReport> {
    Some(PruneReport {
        tasks: reply.get("tasks")?,
        freed_bytes: reply.get("freed_bytes")?,
        kept_bytes: reply.get("kept_bytes")?,
    })
}

#[async_trait]
impl<T: Transport> SessionStore for T {
    async fn set_session(&self, session: &SessionId, ttl: Option<Duration>) -> Result<()> {
        let fields = json!({ "owner": session.owner, "hash": session.hash, "ttl_ms": ttl.map(millis) });
        self.send(Request::new("set_session").with(fields)).await.map(drop)
    }

    async fn has_session(&self, session: &SessionId) -> Result<bool> {
        let request = Request::new("has_session").with(json!({ "owner": session.owner, "hash": session.hash }));
        Ok(self.send(request).await?.fields().is_true())
    }
}
