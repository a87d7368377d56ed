//! Reads tasks, counts and queues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::store::Result;
use dtq_core::types::{QueueName, QueueStats, Record, TaskId, Timestamp};
use redis::Value;

use super::reports;
use crate::connection::server::Connections;
use crate::library::LIBRARY;
use crate::{RedisStore, key_names, reply, task_format};

pub(super) async fn get(store: &RedisStore, id: &TaskId) -> Result<Option<Record>> {
    const OPERATION: &str = "get";
    let mut call = LIBRARY.get.call(&store.keys.root(id.queue()));
    call.arg(task_format::place(id));
    let answer = store.router.call(OPERATION, &LIBRARY.get, &call).await?;
    if matches!(answer, Value::Nil) {
        return Ok(None);
    }
    let read = |answer| {
        let mut values = reply::list(answer)?.into_iter();
        let record = task_format::record(id, &mut values)?;
        match (values.next(), values.next()) {
            (Some(reports), Some(log)) => reports::read_into(record, reports, log),
            _ => Some(record),
        }
    };
    read(answer).map(Some).ok_or_else(|| store.router.corrupt(OPERATION, format!("the record of {id} cannot be read")))
}

pub(super) async fn find_by_key(store: &RedisStore, queue: &QueueName, key: &str) -> Result<BTreeMap<String, TaskId>> {
    const OPERATION: &str = "find_by_key";
    let mut call = LIBRARY.find_by_key.call(&store.keys.root(queue));
    call.arg(key);
    let read = |words: Vec<String>| {
        words.chunks_exact(2).map(|pair| Some((pair[0].clone(), task_format::task_id(queue, &pair[1])?))).collect()
    };
    let answer = store.router.call(OPERATION, &LIBRARY.find_by_key, &call).await?;
    reply::texts(answer).and_then(read).ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply"))
}

pub(super) async fn stats(store: &RedisStore, queue: &QueueName) -> Result<QueueStats> {
    const OPERATION: &str = "stats";
    let call = LIBRARY.stats.call(&store.keys.root(queue));
    let answer = store.router.call(OPERATION, &LIBRARY.stats, &call).await?;
    read_stats(answer).ok_or_else(|| store.router.corrupt(OPERATION, format!("the counts of {queue:?} cannot be read")))
}

fn read_stats(answer: Value) -> Option<QueueStats> {
    let mut values = reply::list(answer)?.into_iter();
    // A counter that was set to a negative value by hand is read as zero.
    let mut count = || Some(u64::try_from(reply::int(&values.next()?)?).unwrap_or(0));
    let mut stats = QueueStats { queued: count()?, running: count()?, dead_letters: count()?, ..QueueStats::default() };
    while let (Some(name), Some(value)) = (values.next(), values.next()) {
        let count = reply::text(value)?.parse().unwrap_or(0);
        match reply::text(name)?.as_str() {
            "delayed" => stats.delayed = count,
            "retrying" => stats.retrying = count,
            "waiting" => stats.waiting = count,
            "succeeded" => stats.succeeded = count,
            "failed" => stats.failed = count,
            "dead_lettered" => stats.dead_lettered = count,
            "cancelled" => stats.cancelled = count,
            "expired" => stats.expired = count,
            "retries" => stats.retries = count,
            // A counter of a newer version.
            _ => {}
        }
    }
    Some(stats)
}

pub(super) async fn oldest_ready(store: &RedisStore, queue: &QueueName) -> Result<Option<Timestamp>> {
    let call = LIBRARY.oldest_ready.call(&store.keys.root(queue));
    let answer = store.router.call("oldest_ready", &LIBRARY.oldest_ready, &call).await?;
    Ok(reply::int(&answer).map(Timestamp::from_millis))
}

pub(super) async fn next_due(store: &RedisStore, queue: &QueueName) -> Result<Option<Duration>> {
    let mut command = redis::cmd("GET");
    command.arg(store.keys.next(queue));
    let due = reply::text(store.router.run("next_due", &command).await?);
    // The text is a score, which may have an exponent.
    let Some(due) = due.and_then(|due| due.parse::<f64>().ok()) else { return Ok(None) };
    Ok(Some(Timestamp::from_millis(due as i64).since(now(store, &store.keys.root(queue)).await?)))
}

pub(super) async fn queues(store: &RedisStore) -> Result<Vec<QueueName>> {
    const OPERATION: &str = "queues";
    let mut command = redis::cmd("SMEMBERS");
    command.arg(store.keys.queues());
    let names = reply::texts(store.router.run(OPERATION, &command).await?);
    let names = names.and_then(|names| names.iter().map(|name| QueueName::new(name).ok()).collect::<Option<Vec<_>>>());
    let mut names = names.ok_or_else(|| store.router.corrupt(OPERATION, "the list of queues cannot be read"))?;
    names.sort();
    Ok(names)
}

/// Returns the queues that have held tasks on the nodes that reply.
pub(super) async fn reachable_queues(store: &RedisStore) -> Result<Vec<QueueName>> {
    let mut names = Vec::new();
    for (_, found) in store.router.on_primaries("queues", |node| queues_on(store, node)).await? {
        match found {
            Err(error) if error.is_transient() => {}
            found => names.extend(found?),
        }
    }
    names.sort();
    names.dedup();
    Ok(names)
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
