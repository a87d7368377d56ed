//! Returns running tasks whose cancellation was requested.
//!
//! Each queue has a short stream of such tasks. A reader continues after its last position, so it misses no entry that
//! is still in the stream. One command blocks until an entry arrives. A worker without running tasks sends no command.
//! On a cluster, the reader polls each stream.

use std::collections::BTreeMap;
use std::time::Duration;

use dtq_core::internal::join_boxed;
use dtq_core::store::{CancellationQuery, Cancellations, Result};
use dtq_core::types::QueueName;
use redis::{Cmd, Value};

use crate::connection::router::poll;
use crate::{RedisStore, reply, task_format};

const OPERATION: &str = "cancellations";
/// The maximum length of each stream, as in `lua/cancellation.lua`.
const MAX_REQUESTS: usize = 1024;

pub(super) async fn cancellations(store: &RedisStore, query: &CancellationQuery) -> Result<Cancellations> {
    let positions = read_positions(query.after.as_deref().unwrap_or_default());
    let logs = match store.router.only_server() {
        Some(server) => {
            let command = command(store, &query.queues, &positions, query.wait);
            logs(store, server.run_on_own_connection(OPERATION, &command, query.wait).await?)?
        }
        None => poll(query.wait, || read_each(store, &query.queues, &positions), Vec::is_empty).await?,
    };
    read(store, &query.queues, logs, positions)
        .ok_or_else(|| store.router.corrupt(OPERATION, "a cancellation log cannot be read"))
}

fn command(store: &RedisStore, queues: &[QueueName], positions: &BTreeMap<String, String>, wait: Duration) -> Cmd {
    let mut command = redis::cmd("XREAD");
    if !wait.is_zero() {
        // Zero would block without a limit.
        command.arg("BLOCK").arg(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX).max(1));
    }
    command.arg("STREAMS");
    for queue in queues {
        command.arg(store.keys.cancelled(queue));
    }
    for queue in queues {
        command.arg(positions.get(queue.as_str()).map_or("0", String::as_str));
    }
    command
}

fn logs(store: &RedisStore, answer: Value) -> Result<Vec<Value>> {
    reply::list_or_nil(answer).ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply to XREAD"))
}

/// Reads the stream of each queue of a cluster. Skips queues with an outage, which their heartbeats report.
async fn read_each(
    store: &RedisStore,
    queues: &[QueueName],
    positions: &BTreeMap<String, String>,
) -> Result<Vec<Value>> {
    let reads = queues.chunks(1).map(|queue| async move {
        let command = command(store, queue, positions, Duration::ZERO);
        store.router.run_at(OPERATION, &store.keys.root(&queue[0]), &command).await
    });
    let mut found = Vec::new();
    for answer in join_boxed(reads).await {
        match answer {
            Err(error) if error.is_transient() => {}
            answer => found.extend(logs(store, answer?)?),
        }
    }
    Ok(found)
}

/// Parses the position in each queue's stream: `name=id;name=id`.
fn read_positions(cursor: &str) -> BTreeMap<String, String> {
    let words = cursor.split(';').filter_map(|word| word.split_once('='));
    words.map(|(name, id)| (name.to_owned(), id.to_owned())).collect()
}

fn write_positions(positions: &BTreeMap<String, String>) -> String {
    positions.iter().map(|(name, id)| format!("{name}={id}")).collect::<Vec<_>>().join(";")
}

fn read(
    store: &RedisStore,
    queues: &[QueueName],
    logs: Vec<Value>,
    mut positions: BTreeMap<String, String>,
) -> Option<Cancellations> {
    let mut tasks = Vec::new();
    let mut incomplete = false;
    for log in logs {
        let mut log = reply::list(log)?.into_iter();
        let key = reply::text(log.next()?)?;
        let queue = queues.iter().find(|queue| store.keys.cancelled(queue) == key)?;
        let entries = reply::list(log.next()?)?;
        // The stream keeps no more entries, so older ones may have been dropped.
        incomplete |= entries.len() >= MAX_REQUESTS;
        for entry in entries {
            let (id, fields) = reply::entry(entry)?;
            tasks.push(task_format::task_id(queue, &reply::field(&fields, "id")?)?);
            positions.insert(queue.to_string(), id);
        }
    }
    Some(Cancellations { tasks, incomplete, next: Some(write_positions(&positions)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_read_back() {
        let positions = read_positions("a=1-2;b=3-4");
        assert_eq!(positions.len(), 2);
        assert_eq!(write_positions(&positions), "a=1-2;b=3-4");
        assert!(read_positions("").is_empty());
    }
}
