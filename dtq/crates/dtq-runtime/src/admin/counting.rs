//! Counts tasks while workers change them.
//!
//! A store lists one status at a time. So a pass can miss a task that changes its status meanwhile, and work that a
//! task hands on to another. Callers wait for a count of 0, so that one must be confirmed.

use std::time::Duration;

use dtq_core::store::{Store, StoreError};
use dtq_core::types::{QueueName, QueueStats};
use futures_util::future::try_join_all;
use tokio::time::Instant;

/// In queues that never rest, this many passes confirm that there are no tasks.
const MAX_PASSES: usize = 32;

/// Two passes are enough if they take this long, because work then waits in a backlog, where a pass finds it.
const MAX_TIME: Duration = Duration::from_secs(2);

/// Returns the result of `pass`. Repeats it while that is 0 and the queues have changed meanwhile.
pub(super) async fn confirmed<F: Future<Output = Result<u64, StoreError>>>(
    store: &dyn Store,
    queues: &[QueueName],
    pass: impl Fn() -> F,
) -> Result<u64, StoreError> {
    let began = Instant::now();
    let mut before: Option<Vec<QueueStats>> = None;
    for passes in 1..=MAX_PASSES {
        let count = pass().await?;
        if count > 0 || passes > 1 && began.elapsed() > MAX_TIME {
            return Ok(count);
        }
        let statuses = try_join_all(queues.iter().map(|queue| store.queue_status(queue))).await?;
        let after = Some(Vec::from_iter(statuses.into_iter().map(|status| status.stats)));
        if after == before {
            break;
        }
        before = after;
    }
    Ok(0)
}
