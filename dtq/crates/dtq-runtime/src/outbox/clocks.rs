//! Translates a time from the clock of the application's database to that of the store.

use std::time::Duration;

use dtq_core::store::{Heartbeat, HeartbeatScope, Result, Store};
use dtq_core::types::QueueName;
use tokio::time::Instant;

/// The database and the store each round to milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

/// A remote clock showed this Unix time at some instant between a request and its reply.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub(super) time: Duration,
    pub(super) sent_at: Instant,
    pub(super) received_at: Instant,
}

impl Reading {
    /// Reads the clock of a queue. On a cluster, that is the clock of its node.
    pub(super) async fn of_queue(store: &dyn Store, queue: &QueueName) -> Result<Self> {
        let sent_at = Instant::now();
        let now = if store.location().is_cluster {
            store.heartbeat(Heartbeat { scope: HeartbeatScope::Queue(queue.clone()), manifest: None }).await?.now
        } else {
            store.now().await?
        };
        Ok(Self { time: Duration::from_millis(now.as_millis().unsigned_abs()), sent_at, received_at: Instant::now() })
    }

    /// Converts this reading to another clock, given a `later` reading of that clock.
    ///
    /// The requests bound the offset between the clocks, as in Cristian's algorithm. Within these bounds, the smallest offset is
    /// assumed. So the result is exact for synchronized clocks, however slow the requests were.
    pub(super) fn on_clock_of(self, later: Self) -> Duration {
        let earliest = later.time.saturating_sub(later.received_at - self.sent_at + ROUNDING);
        let latest = later.time.saturating_sub(later.sent_at - self.received_at) + ROUNDING;
        self.time.max(earliest).min(latest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_offset_that_the_requests_prove_is_corrected() {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        let reading = |time, sent, received| Reading {
            time: seconds(time),
            sent_at: start + seconds(sent),
            received_at: start + seconds(received),
        };
        let stalled_store = reading(105, 2, 6);
        assert_eq!(reading(100, 0, 1).on_clock_of(stalled_store), seconds(100));
        assert_eq!(reading(900, 0, 1).on_clock_of(stalled_store), seconds(104) + ROUNDING);
        assert_eq!(reading(10, 0, 1).on_clock_of(stalled_store) + ROUNDING, seconds(99));
    }
}
