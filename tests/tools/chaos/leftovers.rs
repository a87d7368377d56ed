//! Checks that the store has no remains of tasks when all have ended.

use std::time::{Duration, Instant};

use dtq::Client;
use dtq::types::QueueName;
use tokio::time::sleep;

use crate::place::Place;

/// Waits until no queue has an unfinished task. Returns false after the time limit.
pub(crate) async fn drained(client: &Client, queues: &[QueueName], within: Duration) -> bool {
    let deadline = Instant::now() + within;
    loop {
        if matches!(unfinished(client, queues).await, Ok(0)) {
            return true;
        }
        if Instant::now() >= deadline {
            return false;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

async fn unfinished(client: &Client, queues: &[QueueName]) -> anyhow::Result<u64> {
    let mut sum = 0;
    for queue in queues {
        sum += client.queue(queue).stats().await?.unfinished();
    }
    Ok(sum)
}

/// Descriptions of the remains.
pub(crate) async fn left(client: &Client, place: &Place, queues: &[QueueName]) -> anyhow::Result<Vec<String>> {
    let mut left = Vec::new();
    for queue in queues {
        let stats = client.queue(queue).stats().await?;
        if stats.unfinished() > 0 {
            left.push(format!("unfinished tasks in queue {queue}: {stats:?}"));
        }
    }
    for url in place.servers() {
        let mut connection = redis::Client::open(url.as_str())?.get_connection()?;
        if let redis::Role::Primary { .. } = redis::cmd("ROLE").query(&mut connection)? {
            left.extend(left_on_redis(&mut connection)?);
        }
    }
    Ok(left)
}

/// Entries of ready and running tasks, and delayed ones.
fn left_on_redis(connection: &mut redis::Connection) -> anyhow::Result<Vec<String>> {
    let mut left = Vec::new();
    for (pattern, length) in [("dtq:{*}:p[0-9]*", "XLEN"), ("dtq:{*}:due", "ZCARD")] {
        let keys: Vec<String> = redis::cmd("KEYS").arg(pattern).query(connection)?;
        for key in keys {
            let count: u64 = redis::cmd(length).arg(&key).query(connection)?;
            if count > 0 {
                left.push(format!("{length} {key} is {count}"));
            }
        }
    }
    Ok(left)
}
