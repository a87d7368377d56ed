//! What a relay knows about its outbox, and the loops that measure and report it.

use std::sync::Mutex;
use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::lock;
use dtq_core::store::{Heartbeat, Member, Store};
use dtq_core::types::{Backlog, DatabaseError, DatabaseProblem, RelayInfo, WorkerId};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::table::Outbox;

/// The time between two counts of the backlog, and between two reports.
const INTERVAL: Duration = Duration::from_secs(10);

/// The shortest time between two counts, and the pause after an error.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Statements that take longer are reported as a problem. A pool may try to connect for much longer before it returns
/// an error.
const REPORT_AFTER: Duration = Duration::from_secs(5);

/// How long the relay waits for a statement before it abandons it.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the relay deletes expired inbox keys after each count, at most.
const EXPIRY_TIME: Duration = Duration::from_secs(2);

/// How long the error of a delivery stays in the reports.
const DELIVERY_ERROR_TTL: Duration = Duration::from_secs(60);

/// Reads count as slow if [`SLOW_READS`] in a row take this long.
const SLOW_READ: Duration = Duration::from_millis(250);
const SLOW_READS: u32 = 5;

/// The loops that use the database.
#[derive(Debug, Clone, Copy)]
pub(super) enum Activity {
    Relay,
    Upkeep,
    Ownership,
}

pub(super) struct RelayStatus {
    id: String,
    outbox: Outbox,
    state: Mutex<State>,
    changed: Notify,
    count_again: Notify,
}

#[derive(Default)]
struct State {
    backlog: Option<Backlog>,
    /// The current problem of each loop, indexed by [`Activity`].
    problems: [Option<DatabaseProblem>; 3],
    other_owner: Option<DatabaseProblem>,
    delivery_error: Option<(String, Instant)>,
    /// The number of slow reads in a row.
    slow_reads: u32,
    last_read: Duration,
}

impl State {
    fn problem(&self) -> Option<&DatabaseProblem> {
        self.other_owner.as_ref().or(self.problems.iter().flatten().next())
    }
}

impl RelayStatus {
    pub(super) fn new(outbox: Outbox) -> Self {
        Self {
            id: WorkerId::random().to_string(),
            outbox,
            state: Mutex::default(),
            changed: Notify::new(),
            count_again: Notify::new(),
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    /// Runs statements, and records whether they work. Returns `None` if they do not.
    pub(super) async fn observe<T>(
        &self,
        activity: Activity,
        statements: impl Future<Output = Result<T, DatabaseError>>,
    ) -> Option<T> {
        let result = tokio::select! {
            biased;
            result = statements => result,
            () = self.watch_slow_statement(activity) => return None,
        };
        self.set_problem(activity, result.as_ref().err().map(DatabaseError::problem));
        result.ok()
    }

    /// Reports why a statement takes long, and returns when it should be abandoned because its connection may be dead.
    ///
    /// A statement is never abandoned while the table is locked. An abandoned statement keeps its connection until it
    /// gets the lock, so new ones would use up the application's pool.
    async fn watch_slow_statement(&self, activity: Activity) {
        let began = Instant::now();
        let mut is_locked = false;
        while is_locked || began.elapsed() < STATEMENT_TIMEOUT {
            sleep(REPORT_AFTER).await;
            // Keeps an earlier error of the driver, which is more informative.
            if lock(&self.state).problems[activity as usize].is_none() {
                let message = format!(
                    "its pool has had no free connection, or the database has not replied, for {} s",
                    REPORT_AFTER.as_secs()
                );
                self.set_problem(activity, Some(DatabaseProblem::new(message)));
            }
            if let Ok(Ok(has_waits)) = timeout(REPORT_AFTER, self.outbox.is_locked()).await {
                is_locked = has_waits;
            }
            if is_locked {
                self.set_problem(activity, Some(DatabaseProblem::locked()));
            }
        }
    }

    fn set_problem(&self, activity: Activity, problem: Option<DatabaseProblem>) {
        self.change_problem(|state| state.problems[activity as usize] = problem);
    }

    pub(super) fn set_other_owner(&self, problem: Option<DatabaseProblem>) {
        self.change_problem(|state| state.other_owner = problem);
    }

    fn change_problem(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        let before = state.problem().cloned();
        change(&mut state);
        let after = state.problem().cloned();
        drop(state);

        if after == before {
            return;
        }
        self.changed.notify_one();
        match after {
            Some(DatabaseProblem { message, remedy, .. }) => {
                tracing::error!(error = message, remedy, "outbox relay cannot use its database; retrying");
            }
            None => tracing::info!("outbox relay can use its database again"),
        }
    }

    pub(super) fn record_delivery_error(&self, error: String) {
        if lock(&self.state).delivery_error.replace((error, Instant::now())).is_none() {
            self.changed.notify_one();
        }
    }

    pub(super) fn record_read(&self, duration: Duration) {
        let mut state = lock(&self.state);
        state.slow_reads = if duration < SLOW_READ { 0 } else { state.slow_reads.saturating_add(1) };
        state.last_read = duration;
    }

    /// Requests a count before the next regular one.
    pub(super) fn count_again(&self) {
        self.count_again.notify_one();
    }

    fn info(&self) -> RelayInfo {
        let state = lock(&self.state);
        let recent_error = state.delivery_error.as_ref().filter(|(_, at)| at.elapsed() < DELIVERY_ERROR_TTL);
        build!(RelayInfo {
            id: self.id.clone(),
            backlog: state.backlog.clone(),
            database_problem: state.problem().cloned(),
            delivery_error: recent_error.map(|(error, _)| error.clone()),
            slow_read: if state.slow_reads >= SLOW_READS { Some(state.last_read) } else { None },
        })
    }

    /// Counts the backlog and deletes expired inbox keys. Never returns.
    pub(super) async fn run_upkeep(&self) {
        let mut inbox_fails = false;
        let mut had_row_security = false;
        loop {
            let upkeep = async {
                let backlog = self.outbox.count().await;
                lock(&self.state).backlog = backlog.as_ref().ok().cloned();
                self.changed.notify_one();
                backlog?;

                // This is only a warning, because a policy may let the relay see all rows.
                let has_row_security = self.outbox.has_row_security().await.unwrap_or(had_row_security);
                if has_row_security && !had_row_security {
                    let remedy = "give the relay's role BYPASSRLS, or a policy for all rows of dtq_outbox";
                    tracing::warn!(remedy, "row-level security applies to the outbox; hidden rows are never relayed");
                }
                had_row_security = has_row_security;

                // Relaying works without the inbox, so an error here is only logged, and only when it begins.
                let expired = delete_expired_keys(&self.outbox).await;
                if !inbox_fails && let Err(error) = &expired {
                    tracing::warn!(%error, "expired inbox keys could not be deleted");
                }
                inbox_fails = expired.is_err();
                Ok(())
            };
            let has_worked = self.observe(Activity::Upkeep, upkeep).await.is_some();

            sleep(RETRY_PAUSE).await;
            if has_worked {
                let _ = timeout(INTERVAL - RETRY_PAUSE, self.count_again.notified()).await;
            }
        }
    }

    /// Sends the status to the store, regularly and after each change. Never returns.
    pub(super) async fn keep_reporting(&self, store: &dyn Store) {
        loop {
            match store.heartbeat(Heartbeat::new(Member::Relay(self.info()), RelayInfo::TTL)).await {
                Ok(_) => drop(timeout(INTERVAL, self.changed.notified()).await),
                Err(error) => {
                    tracing::debug!(%error, "outbox relay status could not be stored; retrying");
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

async fn delete_expired_keys(outbox: &Outbox) -> Result<(), DatabaseError> {
    let began = Instant::now();
    while outbox.delete_expired_keys().await? && began.elapsed() < EXPIRY_TIME {}
    Ok(())
}
