//! How far a worker's outbox relay has come. A signal that was committed before a workflow's timer was due must win the
//! race against it. So such a timer fires only once the relay has sent all older rows.
//!
//! `outbox/relay.rs` reports the progress, and `Mailbox::waits_for_relay` delays the timer.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::types::{QueueName, Timestamp};
use tokio::time::Instant;

/// The bounds of the time after which a deadline that waits for a relay is checked again.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// The most that the age of the relay's backlog adds to that pause.
const BACKLOG_PAUSE: Duration = Duration::from_secs(1);

/// The progress of one relay.
#[derive(Debug)]
pub struct RelayProgress {
    watermarks: Mutex<Watermarks>,
}

#[derive(Debug)]
struct Watermarks {
    latest: Watermark,
    /// The queues whose rows the store does not accept at the moment.
    behind: HashMap<QueueName, Watermark>,
}

/// The relay has sent all rows that were older than `age` when it read the outbox at `read_at`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Watermark {
    read_at: Instant,
    age: Duration,
}

/// A [`Watermark`] on the store's clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Horizon {
    /// The history has all signals from before this time.
    pub(super) until: Timestamp,
    /// When it is worth looking again.
    pub(super) next_check: Timestamp,
}

impl Default for RelayProgress {
    fn default() -> Self {
        // Before its first read, the relay counts as arbitrarily far behind.
        let latest = Watermark { read_at: Instant::now(), age: Duration::from_secs(u32::MAX.into()) };
        Self { watermarks: Mutex::new(Watermarks { latest, behind: HashMap::new() }) }
    }
}

impl RelayProgress {
    /// Records a new [`Watermark`] for all queues except those that are `behind`.
    pub(crate) fn advance(&self, read_at: Instant, age: Duration, behind: impl IntoIterator<Item = QueueName>) {
        let behind = behind.into_iter().map(|queue| (queue.clone(), self.of(&queue))).collect();
        let mut watermarks = lock(&self.watermarks);
        // Old rows that are sent a second time must not move the watermark back. It can move back only if a queue was
        // behind, because the old rows of that queue have not been sent yet.
        let age = if watermarks.behind.is_empty() { age.min(watermarks.latest.lag()) } else { age };
        *watermarks = Watermarks { latest: Watermark { read_at, age }, behind };
    }

    /// Returns true if the relay has sent the rows from before this instant, except those that the store does not accept.
    pub(crate) fn has_passed(&self, instant: Instant) -> bool {
        lock(&self.watermarks).latest.lag() <= instant.elapsed()
    }

    pub(super) fn of(&self, queue: &QueueName) -> Watermark {
        let watermarks = lock(&self.watermarks);
        *watermarks.behind.get(queue).unwrap_or(&watermarks.latest)
    }
}

impl Watermark {
    /// Returns the age that an unsent row can have by now.
    pub(super) fn lag(&self) -> Duration {
        self.read_at.elapsed() + self.age
    }

    /// `now` is the time of a history that was read after this watermark.
    pub(super) fn horizon(self, now: Timestamp) -> Horizon {
        let until = now.minus(self.lag());
        let pause = self.read_at.elapsed() + self.age.min(BACKLOG_PAUSE);
        Horizon { until, next_check: now.plus(pause.clamp(MIN_PAUSE, MAX_PAUSE)) }
    }
}
