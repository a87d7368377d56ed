//! Keeps connections for further calls.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use deadpool::managed::{
    self, BuildError, Manager, Metrics, Object, PoolError, QueueMode, RecycleError, RecycleResult,
};
use dtq_core::internal::{boxed, lock};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

use super::errors;
use super::session::{ConnectError, Session};
use super::url::Target;

/// A connection is not used again after this time without a call, because a firewall may have dropped it silently.
const MAX_IDLE_TIME: Duration = Duration::from_secs(300);

/// A connection is closed after this time without a call if others are in use.
const SPARE_TIME: Duration = Duration::from_secs(20);

/// How often a call looks for a free connection if the server accepts no further one.
const SHARING_PAUSE: Duration = Duration::from_millis(10);

/// How long a connection may take to show that it works, after another one has failed.
const PING_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct Pool {
    pub(crate) target: Arc<Target>,
    sessions: managed::Pool<Connector>,
    /// Leaves one connection to the vital calls.
    ordinary_calls: Semaphore,
    polls: Semaphore,
    repeats: Semaphore,
}

/// Decides how many connections the calls of one kind may use.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Urgency {
    /// Heartbeats and renewals.
    Vital,
    Ordinary,
    /// Periodic calls that wait for no queue. They run one at a time, so that an idle worker needs few connections.
    Poll,
    /// Calls that wait for the requests of a large commit. They also run one at a time, so that other queues get
    /// connections.
    Repeat,
}

/// A connection in use.
pub(crate) struct Borrowed<'a> {
    pub(crate) session: Object<Connector>,
    _permits: [Option<SemaphorePermit<'a>>; 2],
}

impl Pool {
    pub(crate) fn new(target: &Arc<Target>) -> Result<Self, BuildError> {
        let size = target.options.pool_size;
        let connector = Connector { target: Arc::clone(target), failed_at: Mutex::default() };
        // The connection that was used last has the most plans in its cache.
        let sessions = managed::Pool::builder(connector).max_size(size).queue_mode(QueueMode::Lifo).build()?;
        Ok(Self {
            target: Arc::clone(target),
            sessions,
            ordinary_calls: Semaphore::new(size - 1),
            polls: Semaphore::new(1),
            repeats: Semaphore::new(1),
        })
    }

    pub(crate) async fn borrow(&self, urgency: Urgency) -> Result<Borrowed<'_>, ConnectError> {
        let limit = self.target.time_to_connect().saturating_add(self.target.options.response_timeout);
        let borrowed = timeout(limit, async {
            let turn = match urgency {
                Urgency::Poll => self.polls.acquire().await.ok(),
                Urgency::Repeat => self.repeats.acquire().await.ok(),
                Urgency::Vital | Urgency::Ordinary => None,
            };
            let call = if urgency == Urgency::Vital { None } else { self.ordinary_calls.acquire().await.ok() };
            let session = self.session().await?;
            self.sessions.retain(|_, metrics| metrics.last_used() < SPARE_TIME);
            Ok(Borrowed { session, _permits: [turn, call] })
        });
        borrowed.await.map_err(|_| ConnectError::timeout("connection", limit))?
    }

    /// Returns an idle or a new connection. If the server accepts no more, waits for one that the pool already has.
    async fn session(&self) -> Result<Object<Connector>, ConnectError> {
        let has_sessions = || self.sessions.status().size > 0;
        loop {
            match self.sessions.get().await {
                Ok(session) => return Ok(session),
                Err(PoolError::Backend(ConnectError::Driver(error)))
                    if errors::is_server_full(&error) && has_sessions() =>
                {
                    while has_sessions() && self.sessions.status().available == 0 {
                        sleep(SHARING_PAUSE).await;
                    }
                }
                Err(PoolError::Backend(error)) => return Err(error),
                Err(error) => return Err(ConnectError::Unreachable(format!("{error:?}"))),
            }
        }
    }

    /// Removes a connection that has failed. The others are checked before their next use, because each could fail
    /// another call.
    pub(crate) fn discard(&self, borrowed: Borrowed<'_>) -> Session {
        *lock(&self.sessions.manager().failed_at) = Some(Instant::now());
        Object::take(borrowed.session)
    }

    /// Removes a connection and all idle ones.
    pub(crate) fn discard_all(&self, borrowed: Borrowed<'_>) {
        self.sessions.retain(|_, _| false);
        self.discard(borrowed);
    }
}

pub(crate) struct Connector {
    target: Arc<Target>,
    /// When a connection has last failed.
    failed_at: Mutex<Option<Instant>>,
}

impl Manager for Connector {
    type Type = Session;
    type Error = ConnectError;

    async fn create(&self) -> Result<Session, ConnectError> {
        boxed(Session::open(&self.target, self.target.application_name())).await
    }

    async fn recycle(&self, session: &mut Session, metrics: &Metrics) -> RecycleResult<ConnectError> {
        if session.client.is_closed() || metrics.last_used() > MAX_IDLE_TIME {
            return Err(RecycleError::message("the connection has ended"));
        }
        let may_be_dead = *lock(&self.failed_at) > metrics.recycled.or(Some(metrics.created));
        if may_be_dead && !matches!(timeout(PING_TIMEOUT, boxed(session.client.batch_execute(""))).await, Ok(Ok(()))) {
            return Err(RecycleError::message("the connection does not reply"));
        }
        Ok(())
    }
}
