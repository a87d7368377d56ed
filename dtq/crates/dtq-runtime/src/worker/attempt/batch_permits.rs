//! Limits how many batches run at once across all workers.
//!
//! Permits are built on the store operation behind `ctx.once`, which lets one lease at a time own a key. A task with a
//! limit of 2 has the keys `dtq-batch:{task}:0` and `dtq-batch:{task}:1`. A batch takes one of them with the lease of
//! its first task, so the permit is free again when that task is settled or reclaimed.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::backoff::exponential_pause;
use dtq_core::internal::lock;
use dtq_core::store::{BeginOnceRequest, OnceState, Result};
use dtq_core::types::{Lease, QueueName};

use crate::worker::state::WorkerState;

const FIRST_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(250);

type PollLock = Arc<tokio::sync::Mutex<()>>;

/// Lets one batch of each task and queue poll the store at a time.
#[derive(Default)]
pub(super) struct BatchPermits(Mutex<HashMap<(QueueName, &'static str), PollLock>>);

impl BatchPermits {
    /// Waits for one of `limit` permits, and returns the lease that holds it. `first` returns the lease of the batch's
    /// first task. Returns `None` if the batch has become empty, or has lost that lease.
    pub(super) async fn acquire(
        &self,
        worker: &WorkerState,
        task: &'static str,
        limit: u32,
        first: impl Fn() -> Option<Lease>,
    ) -> Option<Lease> {
        let queue = first()?.task_id.queue().clone();
        let poll_lock = lock(&self.0).entry((queue, task)).or_default().clone();
        let _polling = poll_lock.lock().await;
        let mut outage = worker.outage("acquire a permit for a batch");
        let mut tries = 0_u32;
        loop {
            let lease = first()?;
            let pause = match try_each(worker, task, limit, &lease).await.inspect(|_| outage.record_success()) {
                Ok(OnceState::Begun) => return Some(lease),
                Ok(OnceState::Lost) => return None,
                Ok(_) => exponential_pause(FIRST_PAUSE, MAX_PAUSE, tries, fastrand::f64()),
                Err(error) => outage.record_failure(&error),
            };
            tries = tries.saturating_add(1);
            worker.key_waiters.track_future(tokio::time::sleep(pause)).await;
        }
    }
}

/// Tries to take each permit in order. Returns `Busy` if none is free.
async fn try_each(worker: &WorkerState, task: &str, limit: u32, lease: &Lease) -> Result<OnceState> {
    for permit in 0..limit {
        // `run` matters only to `end_once`, which is never called for a permit.
        let key = format!("dtq-batch:{task}:{permit}");
        let request = BeginOnceRequest { lease: lease.clone(), key, aliases: Vec::new(), run: 0 };
        if let state @ (OnceState::Begun | OnceState::Lost) = worker.store().begin_once(request).await? {
            return Ok(state);
        }
    }
    Ok(OnceState::Busy)
}
