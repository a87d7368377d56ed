//! Moves committed rows from the outbox to the store.
//!
//! A relay needs no leader and no open transaction. It keeps no cursor, because rows commit out of order. Each round has four
//! phases:
//!
//! 1. Read a batch of due rows.
//! 2. Send the rows of each queue in order. The store writes a receipt with each, and ignores rows that have one.
//! 3. Delete the rows whose receipt is a minute old, and make the others due by then. So each row is sent twice, and
//!    the second delivery restores a write that the store has lost in a failover.
//! 4. Release the receipts of the deleted rows.

use std::collections::{BTreeMap, HashSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::internal::simulation::in_process;
use dtq_core::internal::{boxed, failpoint};
use dtq_core::store::BATCH;
use dtq_core::types::DatabaseError;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::delivery::{Answered, Failing};
use super::in_flight::InFlight;
use super::locked_rows::LockedRows;
use super::ownership;
use super::status::{Activity, RETRY_PAUSE, RelayStatus};
use super::table::{Batch, Omit, Outbox, Postponement, RowState};
use crate::client::Client;
use crate::database::drivers::Database;
use crate::environment::worker_config::DEFAULT_OUTBOX_POLL;
use crate::registry::{Registry, RegistryError};
use crate::workflow::relay_progress::RelayProgress;

/// A row is deleted when its receipt has survived this long.
const CONFIRMATION_AGE: Duration = Duration::from_secs(60);

/// Covers the drift between the clocks of the database and the store, so that a second delivery is enough.
const CONFIRMATION_MARGIN: Duration = Duration::from_secs(1);

/// The longest time between two deliveries of a row that fails.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(32);

/// An expired signal stays in the outbox until it has this age, so that an operator can see it.
const EXPIRED_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// The time between two deliveries of an expired signal.
const EXPIRED_INTERVAL: Duration = Duration::from_secs(3600);

/// Unless more rows are due, a relay pauses for this many times the duration of its read, up to [`MAX_SLOW_PAUSE`].
/// This limits its load on a slow database.
const SLOW_PAUSE_FACTOR: u32 = 10;
const MAX_SLOW_PAUSE: Duration = Duration::from_secs(5);

/// How long a stopping relay waits for its last round, and then for the store.
const STOP_TIMEOUT: Duration = Duration::from_millis(900);

/// Enqueues the committed rows of an [outbox](crate::outbox).
///
/// [`App::outbox`](crate::App::outbox) runs a relay in each worker. Run one yourself only if there are times without a
/// worker, for example in the web server when workers scale to zero. Any number of relays can share an outbox, but they
/// must use the same store. A relay with another store sends nothing, and reports that in its log and to `doctor`.
///
/// ```
/// use dtq::Client;
/// use dtq::outbox::{Database, Relay};
///
/// fn start_relay<M: 'static>(pool: impl Database<M>, client: Client) {
///     tokio::spawn(Relay::new(pool, client).run_until(dtq::shutdown_signal()));
/// }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a relay does nothing until it runs"]
pub struct Relay {
    outbox: Outbox,
    client: Client,
    registry: Arc<Registry>,
    poll_interval: Duration,
    progress: Arc<RelayProgress>,
}

impl Relay {
    /// The default time between two reads of an outbox without due rows.
    pub const DEFAULT_POLL_INTERVAL: Duration = DEFAULT_OUTBOX_POLL;

    /// Creates a relay from the outbox in a database to the store of a client.
    ///
    /// It completes rows that were written in SQL with the tasks and declarations that are linked into this program, or
    /// else with the definitions that workers have stored.
    pub fn new<M: 'static>(database: impl Database<M>, client: Client) -> Self {
        let registry = Registry::with_linked([]).unwrap_or_else(|error| {
            if error != RegistryError::Empty {
                tracing::warn!(%error, "outbox relay is ignoring this program's task definitions");
            }
            Registry::empty()
        });
        Self::with_registry(Outbox::new(database), client, registry, Arc::default())
    }

    pub(crate) fn with_registry(
        outbox: Outbox,
        client: Client,
        registry: Registry,
        progress: Arc<RelayProgress>,
    ) -> Self {
        Self { outbox, client, registry: Arc::new(registry), poll_interval: Self::DEFAULT_POLL_INTERVAL, progress }
    }

    /// Sets the time between two reads of an outbox without due rows; 100 ms by default. It is kept between 1 ms and a
    /// day.
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.poll_interval = interval.clamp(Duration::from_millis(1), Duration::from_secs(24 * 3600));
        self
    }

    /// Relays rows until the future is dropped, which is safe at any time. It logs and retries all errors of the
    /// database and the store.
    pub async fn run(self) {
        self.run_until(pending::<()>()).await;
    }

    /// Relays rows like [`Relay::run`] until `stop` completes, and then returns within two seconds.
    pub async fn run_until(self, stop: impl Future) {
        let status = RelayStatus::new(self.outbox.clone());
        let stopping = CancellationToken::new();
        let store = self.client.store();
        let (owner_updates, is_owner) = watch::channel(false);
        tracing::info!(relay = status.id(), dialect = ?self.outbox.dialect(), "outbox relay started");

        let stop = async {
            stop.await;
            stopping.cancel();
            sleep(STOP_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = stop => {}
            () = boxed(Rounds::new(&self, &status).run(is_owner, &stopping)) => {}
            () = boxed(ownership::keep_checking(&self.outbox, &**store, &status, owner_updates)) => {}
            () = boxed(status.run_upkeep()) => {}
            () = boxed(status.keep_reporting(&**store)) => {}
        }

        // If this fails, the relay's report expires by itself.
        let _ = timeout(STOP_TIMEOUT, store.deregister(status.id())).await;
    }
}

/// The state of a running relay.
struct Rounds<'a> {
    relay: &'a Relay,
    status: &'a RelayStatus,
    in_flight: InFlight,
    locked: LockedRows,
    releases: JoinSet<()>,
}

impl<'a> Rounds<'a> {
    fn new(relay: &'a Relay, status: &'a RelayStatus) -> Self {
        let in_flight = InFlight::new(relay.outbox.clone(), relay.client.clone(), relay.registry.clone());
        Self { relay, status, in_flight, locked: LockedRows::default(), releases: JoinSet::new() }
    }

    async fn run(mut self, mut is_owner: watch::Receiver<bool>, stopping: &CancellationToken) {
        while !stopping.is_cancelled() {
            // The relay sends nothing unless the outbox belongs to its store.
            let was_stopped = stopping.run_until_cancelled(is_owner.wait_for(|is_owner| *is_owner)).await.is_none();
            if was_stopped {
                break;
            }
            let pause = self.status.observe(Activity::Relay, boxed(self.round())).await.unwrap_or(RETRY_PAUSE);
            // The pause is up to a quarter shorter at random, so that relays do not read the same rows at the same
            // time.
            let jitter = 0.75 + fastrand::f64() / 4.0;
            stopping.run_until_cancelled(timeout(pause.mul_f64(jitter), self.in_flight.one_ends())).await;
        }
        self.releases.join_all().await;
    }

    /// Relays one batch, and returns the pause before the next one.
    async fn round(&mut self) -> Result<Duration, DatabaseError> {
        let Relay { outbox, client, poll_interval, .. } = self.relay;
        let late = self.in_flight.take_answered();
        if let Some(error) = self.in_flight.error.take() {
            self.status.record_delivery_error(error);
        }
        self.record(&late).await?;

        let omit = Omit { queues: self.in_flight.omitted_queues(), tokens: self.locked.tokens() };
        let read_at = Instant::now();
        let Batch { rows, is_full } = outbox.read_due(&omit, client.limits().max_payload).await?;
        let read_time = read_at.elapsed();
        self.status.record_read(read_time);

        // The deadlines of workflows wait for signals in the outbox, so they need to know how old an unsent row can be
        // (`workflow/relay_progress.rs`). New rows are read first, oldest first, so those that did not fit into the
        // batch are no older than its first row.
        let backlog_age = match rows.first() {
            Some(first) if is_full && first.state.error.is_none() => first.state.age,
            _ => Duration::ZERO,
        };
        let mut behind: Vec<_> = omit.queues.into_iter().cloned().collect();
        self.in_flight.deliver(rows, read_at).await;
        let answered = self.in_flight.take_answered();
        behind.extend(self.in_flight.omitted_queues().into_iter().cloned());
        self.relay.progress.advance(read_at, backlog_age, behind);
        let has_progressed = self.record(&answered).await?;

        Ok(if !answered.is_empty() && !has_progressed {
            // Another relay has already handled these rows. This one backs off, so that they do not keep sending the
            // same batches.
            RETRY_PAUSE.max(*poll_interval)
        } else if is_full {
            Duration::ZERO
        } else {
            (read_time * SLOW_PAUSE_FACTOR).min(MAX_SLOW_PAUSE).max(*poll_interval)
        })
    }

    /// Postpones or deletes the answered rows. Returns true if this relay has made progress, and false if another relay
    /// had already handled all of them.
    async fn record(&mut self, answered: &[Answered]) -> Result<bool, DatabaseError> {
        let mut postponed = BTreeMap::new();
        let mut confirmed = Vec::new();
        let retry_interval = retry_interval(self.status.failing_rows());
        for one in answered {
            match postponement(one, retry_interval) {
                Some(postponement) => {
                    postponed.insert(one.row.token.as_str(), postponement);
                }
                None => confirmed.push(one.row.token.as_str()),
            }
        }
        if !postponed.is_empty() {
            failpoint::reach("outbox", "delivered");
        }

        let updated = self.relay.outbox.postpone(&postponed).await?;
        let deleted = self.relay.outbox.delete(&confirmed).await?;
        if !deleted.is_empty() {
            failpoint::reach("outbox", "deleted");
        }
        self.release_receipts(answered, &deleted);
        let updated_rows = answered.iter().map(|one| &one.row).filter(|row| updated.contains(&row.token));
        self.report_changed_errors(updated_rows, &postponed);

        let mut has_progressed = !deleted.is_empty();
        for Answered { row, result } in answered {
            let is_changed = updated.contains(&row.token) || deleted.contains(&row.token);
            let is_locked = !is_changed && self.locked.add(&row.token);
            let was_first = match result {
                Ok(accepted) => accepted.earlier_receipt().is_none(),
                Err(_) => is_changed,
            };
            // A locked row is no sign of another relay, and the next read leaves it out.
            has_progressed |= was_first || is_locked;
        }
        Ok(has_progressed)
    }

    fn release_receipts(&mut self, answered: &[Answered], deleted: &HashSet<String>) {
        let mut tokens = BTreeMap::<_, Vec<_>>::new();
        for Answered { row, result } in answered.iter().filter(|one| deleted.contains(&one.row.token)) {
            if let Ok(accepted) = result {
                tokens.entry(accepted.queue.clone()).or_default().push(row.token.clone());
            }
        }

        // Removes the finished releases from the set.
        while self.releases.try_join_next().is_some() {}
        for (queue, tokens) in tokens {
            let store = self.relay.client.store().clone();
            self.releases.spawn(in_process(boxed(async move {
                if let Err(error) = store.release_receipts(&queue, tokens).await {
                    tracing::debug!(%queue, %error, "outbox receipts could not be released; they expire later");
                }
            })));
        }
    }

    /// Logs the rows that have a new error, and requests a new count if any error has changed.
    fn report_changed_errors<'r>(
        &self,
        updated: impl Iterator<Item = &'r RowState>,
        postponed: &BTreeMap<&str, Postponement>,
    ) {
        let new_error = |row: &RowState| match postponed.get(row.token.as_str()) {
            Some(Postponement::Failing { error, .. }) => Some(error.as_str()),
            _ => None,
        };
        let changed: Vec<_> =
            updated.map(|row| (new_error(row), row.error.as_deref())).filter(|(new, old)| new != old).collect();
        if !changed.is_empty() {
            self.status.count_again();
        }
        let errors: Vec<_> = changed.into_iter().filter_map(|(new, _)| new).collect();
        if let Some(error) = errors.first() {
            tracing::warn!(
                rows = errors.len(),
                error,
                "outbox rows cannot be applied; they stay in the outbox with their error"
            );
        }
    }
}

/// Returns when a row is sent again, or `None` if it can be deleted.
fn postponement(Answered { row, result }: &Answered, retry_interval: Duration) -> Option<Postponement> {
    match result {
        Ok(accepted) => {
            let until_confirmed = CONFIRMATION_AGE.saturating_sub(accepted.earlier_receipt().unwrap_or_default());
            if until_confirmed.is_zero() {
                return None;
            }
            Some(Postponement::Accepted { delay: until_confirmed + CONFIRMATION_MARGIN })
        }
        Err(Failing { reason, order_key, has_expired }) => {
            let error = row.error_text(reason);
            let is_error_recorded = row.error.as_ref() == Some(&error);
            if *has_expired && row.age >= EXPIRED_RETENTION && is_error_recorded {
                return None;
            }
            let interval = if *has_expired { EXPIRED_INTERVAL } else { retry_interval };
            Some(Postponement::Failing { interval, error, order_key: order_key.clone() })
        }
    }
}

/// Returns the time between two deliveries of a failing row, so that about one batch of failing rows is retried each
/// second. The number of seconds is a power of two, so that relays with different counts still agree on most due times.
fn retry_interval(failing_rows: u64) -> Duration {
    Duration::from_secs(failing_rows.div_ceil(BATCH as u64).next_power_of_two()).min(MAX_RETRY_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_failing_rows_are_retried_less_often() {
        assert_eq!([0, 128, 300, 1_000_000].map(|rows| retry_interval(rows).as_secs()), [1, 1, 4, 32]);
    }
}
