//! Opens connections, and keeps them for further calls.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use deadpool::managed::{self, BuildError, Manager, Metrics, QueueMode, RecycleError, RecycleResult};
use tokio::sync::mpsc;
use tokio_postgres::{AsyncMessage, Client, Config, Notification};
use tokio_util::task::AbortOnDropHandle;

use super::errors;
use super::url::Target;

/// A connection is not used again after this time without a call, because a firewall may have dropped it silently.
const MAX_IDLE_TIME: Duration = Duration::from_secs(300);

/// How long a call waits for the end of an abandoned one before it takes another connection.
const ABANDONED_CALL_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) type Pool = managed::Pool<Connector>;

pub(crate) fn new(target: &Arc<Target>) -> Result<Pool, BuildError> {
    // The connection that was used last has the most plans in its cache.
    Pool::builder(Connector(Arc::clone(target))).max_size(target.options.pool_size).queue_mode(QueueMode::Lifo).build()
}

pub(crate) struct Connection {
    pub(crate) client: Client,
    /// Ends with the connection.
    pub(crate) notifications: mpsc::Receiver<Notification>,
    /// Stays true if its caller is dropped during a call.
    pub(crate) awaits_reply: bool,
    _io: AbortOnDropHandle<()>,
}

#[derive(Debug)]
pub(crate) enum ConnectError {
    Driver(tokio_postgres::Error),
    Timeout(Duration),
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Driver(error) => f.write_str(&errors::detail(error)),
            Self::Timeout(after) => write!(f, "no reply within {}", humantime::format_duration(*after)),
        }
    }
}

impl Connection {
    /// Tries each host. The driver could do this too, but it would wait forever for a host that accepts the socket and does not reply.
    pub(crate) async fn open(target: &Target) -> Result<Self, ConnectError> {
        let limit = target.options.connect_timeout;
        let mut best_error = ConnectError::Timeout(limit);
        for (index, host) in target.hosts() {
            match tokio::time::timeout(limit, Self::open_to(target, host)).await {
                Ok(Ok(connection)) => {
                    target.set_primary(index);
                    return Ok(connection);
                }
                // The error of a server that has replied says more than that of one which is down.
                Ok(Err(error)) if error.code().is_some() || matches!(best_error, ConnectError::Timeout(_)) => {
                    best_error = ConnectError::Driver(error);
                }
                _ => {}
            }
        }
        Err(best_error)
    }

    async fn open_to(target: &Target, host: &Config) -> Result<Self, tokio_postgres::Error> {
        let (client, mut socket) = host.connect(target.tls.clone()).await?;
        let (sender, notifications) = mpsc::channel(4096);
        let io = tokio::spawn(async move {
            while let Some(Ok(message)) = poll_fn(|cx| socket.poll_message(cx)).await {
                // A listener that has fallen behind connects again, and then checks all queues.
                if let AsyncMessage::Notification(notification) = message
                    && sender.try_send(notification).is_err()
                {
                    return;
                }
            }
        });
        Ok(Self { client, notifications, awaits_reply: false, _io: AbortOnDropHandle::new(io) })
    }
}

pub(crate) struct Connector(Arc<Target>);

impl Manager for Connector {
    type Type = Connection;
    type Error = ConnectError;

    async fn create(&self) -> Result<Connection, ConnectError> {
        Connection::open(&self.0).await
    }

    async fn recycle(&self, connection: &mut Connection, metrics: &Metrics) -> RecycleResult<ConnectError> {
        if connection.client.is_closed() || metrics.last_used() > MAX_IDLE_TIME {
            return Err(RecycleError::message("the connection has ended"));
        }
        if connection.awaits_reply {
            let check = tokio::time::timeout(ABANDONED_CALL_TIMEOUT, connection.client.check_connection()).await;
            check.map_err(|_| ConnectError::Timeout(ABANDONED_CALL_TIMEOUT))?.map_err(ConnectError::Driver)?;
        }
        Ok(())
    }
}
