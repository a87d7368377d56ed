//! Moves committed rows from the outbox to the store.
//!
//! A relay needs no leader and no open transaction. It keeps no cursor, because rows commit out of order. Each round
//! has four phases:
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
use dtq_core::types::DatabaseError;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::delivery::Answered;
use super::in_flight::InFlight;
use super::ownership;
use super::status::{Activity, RETRY_PAUSE, RelayStatus};
use super::table::{Batch, Outbox, Postponement, RowState};
use crate::client::Client;
use crate::database::drivers::Database;
use crate::environment::worker_config::DEFAULT_OUTBOX_POLL;
use crate::registry::{Registry, RegistryError};

/// A row is deleted when its receipt has survived this long.
const CONFIRMATION_AGE: Duration = Duration::from_secs(60);

/// Covers the drift between the clocks of the database and the store, so that a second delivery is enough.
const CONFIRMATION_MARGIN: Duration = Duration::from_secs(1);

/// A failing row is retried after a delay that equals its age, up to this limit.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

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
/// If the store rejects the rows of one queue, they wait in order, and other queues continue. Every ten seconds, a
/// relay counts the rows and reports the numbers to the store.
///
/// # Failures
/// The store creates each task together with a *receipt* for its row. A relay sends each row again after a minute, and
/// then deletes it.
///
/// | Failure | Result |
/// |---|---|
/// | The relay dies before it sends a row, or the store is down | The rows wait, and commits still succeed |
/// | The database is down | The relay retries every second, and its worker keeps running tasks |
/// | A row is sent again, or by two relays | One task. The receipt prevents a duplicate for up to 90 days |
/// | The store loses a write from the last minute | The row creates the task again, which may then run twice |
/// | The store loses an older write | The task is lost, as any other task would be |
/// | The database loses the relay's `DELETE` | Nothing happens if the row is sent again within ten minutes |
/// | The database is restored from an older backup | The rows in the backup create their tasks again |
/// | The database loses a commit that was already relayed | The task runs without its data |
///
/// A Redis or SQLite store that has lost its data keeps its outbox if a relay is still running or is on the store's
/// host, unless a new outbox reaches the store first. Any other empty store counts as a new one, until you run the
/// `store adopt-outbox` command from its worker's error.
///
/// # Examples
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
            Registry::default()
        });
        Self { outbox: Outbox::new(database), client, registry: Arc::new(registry), poll_interval: DEFAULT_OUTBOX_POLL }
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

impl Outbox {
    /// Runs the relay of a worker until `stop` completes.
    pub(crate) async fn relay(&self, client: Client, registry: Registry, poll_interval: Duration, stop: impl Future) {
        Relay { outbox: self.clone(), client, registry: Arc::new(registry), poll_interval }.run_until(stop).await;
    }
}

/// The state of a running relay.
struct Rounds<'a> {
    relay: &'a Relay,
    status: &'a RelayStatus,
    in_flight: InFlight,
    releases: JoinSet<()>,
}

impl<'a> Rounds<'a> {
    fn new(relay: &'a Relay, status: &'a RelayStatus) -> Self {
        let in_flight = InFlight::new(relay.client.clone(), relay.registry.clone());
        Self { relay, status, in_flight, releases: JoinSet::new() }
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

        let omitted = self.in_flight.omitted_queues();
        let read_at = Instant::now();
        let Batch { rows, is_full } = outbox.read_due(&omitted, client.limits().max_payload).await?;
        let read_time = read_at.elapsed();
        self.status.record_read(read_time);

        self.in_flight.deliver(rows, read_at).await;
        let answered = self.in_flight.take_answered();
        let has_progressed = self.record(&answered).await?;

        Ok(if !answered.is_empty() && !has_progressed {
            // Another relay has already handled these rows. This one backs off, so that they do not both send each
            // batch.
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
        for one in answered {
            match postponement(one) {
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

        let was_first = |one: &Answered| match &one.result {
            Ok(accepted) => accepted.earlier_receipt().is_none(),
            Err(_) => updated.contains(&one.row.token),
        };
        Ok(!deleted.is_empty() || answered.iter().any(was_first))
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
        let new_error = |row: &RowState| postponed.get(row.token.as_str())?.error.as_deref();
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
fn postponement(Answered { row, result }: &Answered) -> Option<Postponement> {
    match result {
        Ok(accepted) => {
            let until_confirmed = CONFIRMATION_AGE.saturating_sub(accepted.earlier_receipt().unwrap_or_default());
            if until_confirmed.is_zero() {
                return None;
            }
            Some(Postponement { delay: until_confirmed + CONFIRMATION_MARGIN, error: None })
        }
        Err(reason) => Some(Postponement {
            delay: row.age.clamp(RETRY_PAUSE, MAX_RETRY_DELAY),
            error: Some(row.error_text(reason)),
        }),
    }
}
