//! Prunes the records of finished tasks.

use dtq_core::build;
use dtq_core::store::{DEFAULT_RETENTION_SIZE, PruneReply, PruneReport, PruneRequest, Result};
use dtq_core::types::QueueName;
use serde_json::json;

use super::probe;
use crate::RedisStore;
use crate::library::LIBRARY;
use crate::protocol::audit;
use crate::task_format::millis;

pub(super) async fn prune(store: &RedisStore, prune: &PruneRequest) -> Result<PruneReply> {
    let keep = match prune.keep {
        Some(keep) => keep,
        None => default_retention_size(store, &prune.queue).await?,
    };
    let request = store.request(&LIBRARY.prune, &prune.queue).with(json!({
        "keep": keep,
        "min_age": millis(prune.min_age),
        "audit": prune.actor.as_ref().map(|actor| audit(&PruneRequest::description(keep), actor)),
    }));
    let report = request.send(&store.router).await?.read("the sizes of the records", |reply| {
        Some(build!(PruneReport {
            tasks: reply.get("tasks")?,
            freed_bytes: reply.get("freed_bytes")?,
            kept_bytes: reply.get("kept_bytes")?,
        }))
    })?;
    Ok(PruneReply { report, keep })
}

pub(super) async fn prunable_bytes(store: &RedisStore, queue: &QueueName) -> Result<u64> {
    let reply = store.request(&LIBRARY.prunable_bytes, queue).send(&store.router).await?;
    reply.read("the size of the records", |reply| reply.get("bytes"))
}

/// Returns 10% of the memory limit of the queue's server, or 1% if more than 80% is in use.
async fn default_retention_size(store: &RedisStore, queue: &QueueName) -> Result<u64> {
    let answer = store.router.run_at("prune", &store.keys.root(queue), redis::cmd("INFO").arg("memory")).await;
    let (used, limit) = probe::memory(&probe::info_text(answer)?);
    if limit == 0 {
        return Ok(DEFAULT_RETENTION_SIZE);
    }
    // Unfinished tasks and the records of other queues need the rest.
    let is_nearly_full = used > limit / 5 * 4;
    Ok(if is_nearly_full { limit / 100 } else { limit / 10 })
}
