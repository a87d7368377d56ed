//! Logs one line when the store fails and one when it works again, and computes the pauses between retries.
//! Repeated short outages are logged at most once a minute.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::{backoff, lock};
use dtq_core::store::{Result, StoreError};
use dtq_core::types::QueueName;
use tokio::time::Instant;

/// The longest pause between two retries. A loop continues within two such pauses after the store's return.
const MAX_PAUSE: Duration = Duration::from_secs(1);
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// Outages that follow each other within this time are logged as one.
const MERGE_WINDOW: Duration = Duration::from_secs(10);

/// An outage that lasts this long is always logged, and so is a new reason that lasts this long.
const MIN_LOGGED_DURATION: Duration = Duration::from_secs(1);

/// The interval at which repeated outages are logged. It also applies to a reason that returns within an
/// outage.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// Formats a duration for a log line, in whole milliseconds.
pub(crate) fn format_millis(duration: Duration) -> humantime::FormattedDuration {
    let millis = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    humantime::format_duration(Duration::from_millis(millis))
}

/// The outage state that all loops of a worker share, so that an outage is logged once. Each queue has another one for
/// the claims that the store rejects, because that fault begins and ends on its own.
#[derive(Debug, Default)]
pub(crate) struct SharedOutage(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Loops whose last call failed.
    failing: usize,
    /// When the outage began.
    since: Option<Instant>,
    /// The latest reason, and since when it is the only one.
    reason: Option<(Reason, Instant)>,
    /// The logged reasons of this outage, the latest one last.
    logged: Vec<Reason>,
    /// The cluster nodes and subscribers whose failure was logged in this outage.
    sources: HashSet<String>,
    /// When an outage was last logged.
    logged_at: Option<Instant>,
    /// When the last outage ended, logged or not.
    ended_at: Option<Instant>,
    /// The number of outages that were not logged since the last logged one.
    unlogged: u32,
}

/// Why store calls fail. Errors with the same remedy have the same reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// The store does not reply. The exact error often changes while a server restarts.
    Unreachable,
    /// The store rejects calls for now. The text is the remedy.
    Refused(&'static str),
    /// An operator must act: a password was changed, or a file was moved.
    Unusable,
}

impl From<&StoreError> for Reason {
    fn from(error: &StoreError) -> Self {
        match error {
            StoreError::Unreachable { .. } | StoreError::Timeout { .. } => Self::Unreachable,
            StoreError::Refused { remedy, .. } => Self::Refused(remedy),
            _ => Self::Unusable,
        }
    }
}

/// A log line about a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogLine {
    Outage,
    OtherReason,
    OtherSource,
}

impl State {
    /// Records a failed call, and returns the line to log. `first_of_loop` is true if the loop was not failing before.
    fn fails(&mut self, now: Instant, first_of_loop: bool, reason: Reason) -> Option<LogLine> {
        if first_of_loop {
            self.failing += 1;
        }
        let outage_since = *self.since.get_or_insert(now);
        let reason_since = match self.reason {
            Some((latest, since)) if latest == reason => since,
            _ => now,
        };
        self.reason = Some((reason, reason_since));

        let is_reminder_due = self.logged_at.is_none_or(|at| now.duration_since(at) >= REMINDER_INTERVAL);
        let line = if self.logged.is_empty() {
            let follows_outage = self.ended_at.is_some_and(|at| now.duration_since(at) < MERGE_WINDOW);
            let is_short = now.duration_since(outage_since) < MIN_LOGGED_DURATION;
            if follows_outage && is_short && !is_reminder_due {
                return None;
            }
            LogLine::Outage
        } else {
            let is_unchanged = self.logged.last() == Some(&reason);
            // While a store stops or starts, loops see different errors for a moment.
            let is_short = now.duration_since(reason_since) < MIN_LOGGED_DURATION;
            let is_repetition = self.logged.contains(&reason) && !is_reminder_due;
            if is_unchanged || is_short || is_repetition {
                return None;
            }
            LogLine::OtherReason
        };

        self.logged.retain(|logged| *logged != reason);
        self.logged.push(reason);
        self.logged_at = Some(now);
        Some(line)
    }

    /// Records that a failing loop works again. If that ends a logged outage, returns when the outage began.
    fn works(&mut self, now: Instant) -> Option<Instant> {
        self.failing = self.failing.saturating_sub(1);
        if self.failing > 0 {
            return None;
        }
        self.ended_at = Some(now);
        self.reason = None;
        self.sources.clear();
        let since = self.since.take();
        if self.logged.is_empty() {
            self.unlogged = self.unlogged.saturating_add(1);
            return None;
        }
        self.logged.clear();
        self.unlogged = 0;
        since
    }
}

/// The outage state of one loop.
#[derive(Debug)]
pub(crate) struct Outage {
    operation: &'static str,
    subscriber: Option<&'static str>,
    queue: Option<QueueName>,
    shared_outage: Arc<SharedOutage>,
    /// The number of calls that have failed in a row.
    tries: u32,
}

impl Outage {
    pub(crate) fn new(operation: &'static str, shared_outage: &Arc<SharedOutage>) -> Self {
        Self { operation, subscriber: None, queue: None, shared_outage: shared_outage.clone(), tries: 0 }
    }

    pub(crate) fn of_queue(mut self, name: QueueName) -> Self {
        self.queue = Some(name);
        self
    }

    #[cfg(any(test, feature = "subscribers"))]
    pub(crate) fn of_subscriber(mut self, name: &'static str) -> Self {
        self.subscriber = Some(name);
        self
    }

    /// Repeats a store call until the store applies or rejects it. Some outages need an operator, such as a changed
    /// password or a moved file.
    pub(crate) async fn until_answered<T, F>(&mut self, mut call: impl FnMut() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        loop {
            match call().await {
                Err(error) if !error.is_call_specific() => tokio::time::sleep(self.record_failure(&error)).await,
                // The outage is over even if the store rejects the call.
                answer => {
                    self.record_success();
                    return answer;
                }
            }
        }
    }

    /// Records and logs a failed call. Returns the pause before the next retry.
    pub(crate) fn record_failure(&mut self, error: &StoreError) -> Duration {
        self.log(error);
        let pause = backoff::exponential_pause(FIRST_PAUSE, MAX_PAUSE, self.tries, fastrand::f64());
        self.tries = self.tries.saturating_add(1);
        pause
    }

    /// Records a failed call in the shared state, and returns the line to log.
    fn line_for(&self, error: &StoreError) -> Option<LogLine> {
        let mut state = lock(&self.shared_outage.0);
        let line = state.fails(Instant::now(), self.tries == 0, error.into());
        // A transient error concerns the whole server, not one subscriber.
        let subscriber = if error.is_transient() { None } else { self.subscriber };
        if !state.logged.is_empty()
            && let Some(source) = error.node().or(subscriber)
        {
            let is_new_source = state.sources.insert(source.to_owned());
            if is_new_source && line.is_none() {
                return Some(LogLine::OtherSource);
            }
        }
        line
    }

    fn log(&self, error: &StoreError) {
        let line = self.line_for(error);
        let unlogged = lock(&self.shared_outage.0).unlogged;
        let unlogged_outages = if unlogged > 0 { Some(unlogged) } else { None };
        let operation = self.operation;
        let subscriber = self.subscriber;
        let queue = self.queue.as_ref().map(QueueName::as_str);
        match line {
            Some(LogLine::Outage) if queue.is_some() => {
                tracing::error!(queue, %error, unlogged_outages, "the store rejects the claims from this queue");
            }
            Some(LogLine::Outage) => {
                tracing::warn!(operation, subscriber, %error, unlogged_outages,
                    "store call failed; retrying until the store recovers");
            }
            Some(LogLine::OtherReason) => {
                tracing::warn!(operation, subscriber, %error, "store still failing, with a different error");
            }
            Some(LogLine::OtherSource) => {
                tracing::warn!(operation, subscriber, %error, "another node or subscriber is failing");
            }
            None => tracing::debug!(operation, queue, %error, retries = self.tries, "store still failing"),
        }
    }

    /// Records a successful call. Logs the end of an outage.
    pub(crate) fn record_success(&mut self) {
        if let Some(since) = self.leave() {
            let after = format_millis(since.elapsed());
            match &self.queue {
                Some(queue) => tracing::info!(queue = queue.as_str(), %after, "the store accepts claims again"),
                None => tracing::info!(%after, "store recovered"),
            }
        }
    }

    /// Ends this loop's part of the outage. If that ends a logged outage, returns when it began.
    fn leave(&mut self) -> Option<Instant> {
        if self.tries == 0 {
            return None;
        }
        self.tries = 0;
        lock(&self.shared_outage.0).works(Instant::now())
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        // A loop that ends must not keep the outage open.
        self.leave();
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn pauses_grow_and_stay_under_a_second() {
        let down = StoreError::timeout("claim", "here".into(), Duration::ZERO);
        let mut outage = Outage::new("test", &Arc::default());
        let pauses: Vec<_> = (0..50).map(|_| outage.record_failure(&down)).collect();
        assert!(pauses[0] <= Duration::from_millis(100));
        assert!(pauses.iter().all(|pause| *pause <= MAX_PAUSE));
        assert!(pauses[49] >= MAX_PAUSE / 2);
    }

    #[test]
    fn each_failing_node_and_subscriber_is_logged_once() {
        let down = |store: &str| StoreError::timeout("read", store.into(), Duration::ZERO);
        let denied = StoreError::unusable("here".into(), "NOPERM".into());
        let shared = Arc::default();
        let line = |name, error: &StoreError| Outage::new("test", &shared).of_subscriber(name).line_for(error);
        assert_eq!(line("a", &down("here (node n1:1)")), Some(LogLine::Outage));
        assert_eq!(line("a", &down("here (node n2:1)")), Some(LogLine::OtherSource));
        assert_eq!([line("a", &down("here (node n1:1)")), line("b", &down("here"))], [None, None]);
        assert_eq!(["a", "b", "a"].map(|name| line(name, &denied).is_some()), [true, true, false]);
    }

    const LOOP_BEGINS: bool = true;

    #[test]
    fn an_outage_is_logged_once_for_all_loops_until_it_ends_for_all() {
        let mut state = State::default();
        let now = Instant::now();
        assert_eq!(state.fails(now, LOOP_BEGINS, Reason::Unreachable), Some(LogLine::Outage));
        assert_eq!(state.fails(now, false, Reason::Unreachable), None);
        assert_eq!(state.fails(now, LOOP_BEGINS, Reason::Unreachable), None);
        assert_eq!(state.works(now), None);
        assert_eq!(state.works(now), Some(now));
        assert!(state.fails(now + MERGE_WINDOW, LOOP_BEGINS, Reason::Unreachable).is_some(), "the calm period is over");
    }

    #[test]
    fn a_new_reason_is_logged_once_it_lasts() {
        let mut state = State::default();
        let now = Instant::now();
        let mut fails = |millis, reason| state.fails(now + Duration::from_millis(millis), millis == 0, reason);
        assert_eq!(fails(0, Reason::Unreachable), Some(LogLine::Outage));
        assert_eq!(fails(100, Reason::Refused("wait")), None);
        assert_eq!(fails(900, Reason::Unreachable), None);
        assert_eq!(fails(1000, Reason::Refused("wait")), None, "two loops see different errors");
        assert_eq!(fails(2000, Reason::Refused("wait")), Some(LogLine::OtherReason));
        assert_eq!(fails(9000, Reason::Refused("wait")), None);
        assert_eq!(fails(9100, Reason::Refused("free some disk space")), None);
        assert_eq!(fails(10_100, Reason::Refused("free some disk space")), Some(LogLine::OtherReason));
        assert_eq!(fails(11_000, Reason::Unreachable), None);
        assert_eq!(fails(13_000, Reason::Unreachable), None, "this reason was logged before");
        assert_eq!(fails(70_100, Reason::Unreachable), Some(LogLine::OtherReason));
    }

    /// Returns the number of log lines in an hour if the store fails for `lasting`, once in each `every`.
    fn logged_in_an_hour(every: Duration, lasting: Duration) -> usize {
        let mut state = State::default();
        let began = Instant::now();
        let breaks = (0..).map(|n| began + every * n).take_while(|now| now.duration_since(began).as_secs() < 3600);
        let logged = breaks.map(|now| {
            let logged = state.fails(now, LOOP_BEGINS, Reason::Unreachable).is_some();
            let logged = state.fails(now + lasting, false, Reason::Unreachable).is_some() || logged;
            state.works(now + lasting);
            usize::from(logged)
        });
        logged.sum()
    }

    #[test]
    fn a_connection_that_flaps_is_logged_once_a_minute() {
        for every in [400, 3000] {
            let logged = logged_in_an_hour(Duration::from_millis(every), Duration::from_millis(100));
            assert!((55..=61).contains(&logged), "{logged} for a break each {every} ms");
        }
    }

    #[test]
    fn a_long_outage_is_logged_also_between_short_ones() {
        assert_eq!(logged_in_an_hour(Duration::from_secs(100), Duration::from_millis(100)), 36);
        assert_eq!(logged_in_an_hour(Duration::from_secs(6), Duration::from_secs(3)), 600);
    }
}
