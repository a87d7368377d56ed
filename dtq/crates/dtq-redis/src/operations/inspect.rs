//! Reads tasks, the list of queues, and the time.

use std::sync::Arc;

use dtq_core::build;
use dtq_core::internal::sorted_distinct;
use dtq_core::store::remote::{Fields, Request};
use dtq_core::store::{LogChunk, Result, StoredProgress};
use dtq_core::types::{QueueName, Record, TaskId, Timestamp};
use redis::Value;
use serde_json::json;

use crate::connection::server::Connections;
use crate::{RedisStore, key_names, reply, task_format};

pub(super) async fn get(store: &RedisStore, id: &TaskId) -> Result<Option<Record>> {
    let request = Request::in_queue("get", id.queue()).with(json!({ "id": task_format::local_id(id) }));
    let reply = store.call(&request).await?;
    if !reply.fields().flag("exists") {
        return Ok(None);
    }
    reply.read(format_args!("the record of {id}"), |fields| record(id, fields)).map(Some)
}

fn record(id: &TaskId, fields: Fields<'_>) -> Option<Record> {
    Some(build!(Record {
        payload: fields.attachment("payload")?,
        blocked_by: fields.get("blocked_by"),
        result: fields.attachment("result"),
        checkpoint: fields.attachment("checkpoint"),
        progress: fields.get("progress").map(StoredProgress::into_progress),
        log: LogChunk::latest_lines(fields.list("log").filter_map(Fields::parse)),
        ..task_format::record(id, &fields.attachment("description")?)?
    }))
}

pub(super) async fn queues(store: &RedisStore) -> Result<Vec<QueueName>> {
    const OPERATION: &str = "queues";
    let mut command = redis::cmd("SMEMBERS");
    command.arg(store.keys.queues());
    let names = reply::texts(store.router.run(OPERATION, &command).await?);
    let names = names.and_then(|names| names.iter().map(|name| QueueName::new(name).ok()).collect::<Option<Vec<_>>>());
    let names = names.ok_or_else(|| store.router.corrupt(OPERATION, "the list of queues cannot be read"))?;
    Ok(sorted_distinct(names))
}

/// Returns the queues that have ever had tasks on the nodes that reply.
pub(super) async fn reachable_queues(store: &RedisStore) -> Result<Vec<QueueName>> {
    let mut names = Vec::new();
    for (_, found) in store.router.on_primaries("queues", |node| queues_on(store, node)).await? {
        match found {
            Err(error) if error.is_transient() => {}
            found => names.extend(found?),
        }
    }
    Ok(sorted_distinct(names))
}

async fn queues_on(store: &RedisStore, node: Arc<Connections>) -> Result<Vec<QueueName>> {
    const OPERATION: &str = "queues";
    let mut names = Vec::new();
    let mut cursor = 0_u64;
    loop {
        let mut scan = redis::cmd("SCAN");
        scan.arg(cursor).arg("MATCH").arg(store.keys.all_priorities()).arg("COUNT").arg(1000);
        let (next, keys): (u64, Vec<String>) = redis::from_redis_value(node.run(OPERATION, &scan).await?)
            .map_err(|_| node.corrupt(OPERATION, "an unexpected reply to SCAN"))?;
        names.extend(keys.iter().filter_map(|key| key_names::queue_of(key)));
        if next == 0 {
            return Ok(names);
        }
        cursor = next;
    }
}

const TIME: &str = "time";

/// Returns the time of the server that has the keys under `root`.
pub(super) async fn now(store: &RedisStore, root: &str) -> Result<Timestamp> {
    let answer = store.router.run_at(TIME, root, &redis::cmd("TIME")).await?;
    read_time(answer).ok_or_else(|| store.router.corrupt(TIME, "an unexpected reply to TIME"))
}

/// Returns the time of a server.
pub(super) async fn now_of(server: &Connections) -> Result<Timestamp> {
    let answer = server.run(TIME, &redis::cmd("TIME")).await?;
    read_time(answer).ok_or_else(|| server.corrupt(TIME, "an unexpected reply to TIME"))
}

fn read_time(answer: Value) -> Option<Timestamp> {
    let (seconds, micros): (i64, i64) = redis::from_redis_value(answer).ok()?;
    Some(Timestamp::from_millis(seconds.saturating_mul(1000).saturating_add(micros / 1000)))
}
