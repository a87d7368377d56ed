//! Prunes the records of finished tasks.

use dtq_core::store::{DEFAULT_RETENTION_SIZE, PruneReport, PruneRequest, Result};
use dtq_core::types::{NonExhaustive, QueueName};

use super::probe;
use crate::library::LIBRARY;
use crate::{RedisStore, task_format};

const OPERATION: &str = "prune";

pub(super) async fn prune(store: &RedisStore, request: &PruneRequest) -> Result<PruneReport> {
    let mut call = LIBRARY.prune.call(&store.keys.root(&request.queue));
    call.arg(request.keep).arg(task_format::millis(request.min_age));
    if let Some(actor) = &request.actor {
        call.arg(request.description()).arg(&actor.name).arg(&actor.reason);
    }
    let answer = store.router.call(OPERATION, &LIBRARY.prune, &call).await?;
    let (tasks, freed_bytes, kept_bytes) =
        redis::from_redis_value(answer).map_err(|_| store.router.corrupt(OPERATION, "an unexpected reply"))?;
    Ok(PruneReport { tasks, freed_bytes, kept_bytes, _non_exhaustive: NonExhaustive })
}

/// Derives the size from the memory of the queue's server.
pub(super) async fn default_retention_size(store: &RedisStore, queue: &QueueName) -> Result<u64> {
    let answer = store.router.run_at(OPERATION, &store.keys.root(queue), redis::cmd("INFO").arg("memory")).await;
    let (used, limit) = probe::memory(&probe::info_text(answer)?);
    Ok(match limit {
        0 => DEFAULT_RETENTION_SIZE,
        // Unfinished tasks and the records of other queues need the rest.
        _ if used > limit / 5 * 4 => limit / 100,
        _ => limit / 10,
    })
}
