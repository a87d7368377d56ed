//! Lets a worker give way to others when its calls keep failing although its heartbeats arrive.
//!
//! That is no outage: the store works, and only this worker cannot use it, for example because its network drops large
//! packets. It would keep its tasks forever, because its small calls renew their leases. So it gives up the tasks that
//! it cannot start or settle, pauses its claims, and reports the fault in its heartbeats.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::StoreError;
use dtq_core::types::QueueName;
use tokio::time::Instant;

use crate::context::failing_since::FailingSince;

/// The operation that a worker reports if its settlements keep failing.
pub(crate) const SETTLE: &str = "settle tasks";

/// The first pause. It doubles each time that the fault returns, up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// How long a fault is remembered and reported after its latest pause began.
const MEMORY: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(crate) struct GivingWay {
    heartbeat_interval: Duration,
    /// For each queue, the first and the latest heartbeat of a series without a gap.
    heartbeats: Mutex<HashMap<QueueName, (Instant, Instant)>>,
    fault: Mutex<Option<Fault>>,
}

#[derive(Debug)]
struct Fault {
    /// The operation that has failed last; `None` if it has succeeded since.
    operation: Option<&'static str>,
    failed_at: Instant,
    pause: Duration,
}

impl GivingWay {
    pub(crate) fn new(heartbeat_interval: Duration) -> Self {
        Self { heartbeat_interval, heartbeats: Mutex::default(), fault: Mutex::default() }
    }

    /// Records a successful heartbeat.
    pub(crate) fn record_heartbeat(&self, queue: &QueueName, follows_failure: bool) {
        let now = Instant::now();
        let mut heartbeats = lock(&self.heartbeats);
        let (first, latest) = heartbeats.entry(queue.clone()).or_insert((now, now));
        if follows_failure || now - *latest > 2 * self.heartbeat_interval {
            *first = now;
        }
        *latest = now;
    }

    /// Records a failed call of an operation on a queue. Returns true if the worker must give way.
    pub(crate) fn record_failure(
        &self,
        operation: &'static str,
        queue: &QueueName,
        since: &FailingSince,
        error: &StoreError,
    ) -> bool {
        let Some(since) = since.record(error) else { return false };
        if !self.has_sent_heartbeats(queue, since) {
            return false;
        }
        if self.is_pausing() && self.failing_operation() == Some(operation) {
            return true;
        }
        let mut fault = lock(&self.fault);
        let earlier = fault.take().filter(|fault| fault.failed_at.elapsed() < MEMORY);
        if earlier.as_ref().is_none_or(|earlier| earlier.operation.is_none()) {
            tracing::error!(operation, %error,
                "store calls keep failing although heartbeats arrive; giving way to other workers: check this \
                 worker's credentials, and whether its network drops large packets (MTU)");
        }
        let pause = earlier.map_or(FIRST_PAUSE, |earlier| MAX_PAUSE.min(2 * earlier.pause));
        *fault = Some(Fault { operation: Some(operation), failed_at: Instant::now(), pause });
        true
    }

    /// Returns true if the heartbeats for a queue have continued after a time, and still do. A call that began during
    /// an outage can fail some seconds after its end, so they must also have lasted for longer than that.
    fn has_sent_heartbeats(&self, queue: &QueueName, since: Instant) -> bool {
        let interval = self.heartbeat_interval;
        lock(&self.heartbeats).get(queue).is_some_and(|&(first, latest)| {
            latest >= since + interval && latest.elapsed() <= 2 * interval && latest - first >= 3 * interval
        })
    }

    /// Records a successful call, which ends the fault of its operation.
    pub(crate) fn record_success(&self, operation: &'static str) {
        if let Some(fault) = &mut *lock(&self.fault) {
            fault.operation.take_if(|failed| *failed == operation);
        }
    }

    /// Returns the operation because of which the worker has recently given way.
    pub(crate) fn failing_operation(&self) -> Option<&'static str> {
        lock(&self.fault).as_ref().filter(|fault| fault.failed_at.elapsed() < MEMORY)?.operation
    }

    /// Returns true if the worker must not claim tasks now. Only a claim shows whether most faults have ended, but a
    /// settlement is retried anyway.
    pub(crate) fn is_pausing(&self) -> bool {
        lock(&self.fault).as_ref().is_some_and(|fault| {
            let pause = if fault.operation == Some(SETTLE) { MEMORY } else { fault.pause };
            fault.operation.is_some() && fault.failed_at.elapsed() < pause
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_time_for_which_an_operation_was_refused_is_no_reason_to_give_way() {
        let queue = QueueName::default();
        let interval = Duration::from_secs(10);
        let refusal = StoreError::refused("any", "here".into(), "full".into(), "free some disk space");
        let timeout = StoreError::timeout("settle", "here".into(), interval);
        let giving_way = GivingWay::new(interval);
        let [refused, unanswered] = [FailingSince::default(), FailingSince::default()];
        let gives_way = |since, error| giving_way.record_failure(SETTLE, &queue, since, error);

        assert!(!gives_way(&refused, &timeout) && !gives_way(&unanswered, &timeout));
        for _ in 0..4 {
            tokio::time::advance(interval).await;
            giving_way.record_heartbeat(&queue, false);
            assert!(!gives_way(&refused, &refusal));
        }
        assert!(!gives_way(&refused, &timeout));
        assert!(gives_way(&unanswered, &timeout));
    }
}
