//! Opens connections. Their I/O task runs here instead of in the client library, because the library does not report
//! whether a connection is still open. Otherwise the next caller would get the error of a connection that broke while
//! idle.

use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use dtq_core::internal::{boxed, lock};
use futures_util::FutureExt;
use futures_util::future::select_ok;
use redis::aio::{AsyncPushSender, ConnectionLike, MultiplexedConnection, SendError};
use redis::io::tcp::socket2::{SockRef, TcpKeepalive};
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionAddr, Pipeline, ProtocolVersion, PushInfo, RedisFuture, RedisResult, Value,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use super::address::Address;
use super::errors::{self, UNCONFIRMED, breaks_connection};

/// Time between TCP keepalive packets on an idle connection. Load balancers drop connections without traffic after a
/// few minutes.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// The maximum wait for the reply that shows whether an idle connection still works.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that any number of callers may share. It is closed when the last of them drops it.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    pipe: MultiplexedConnection,
    driver: Arc<Driver>,
    /// The TLS version, or `None` if the connection is not encrypted.
    encryption: Option<&'static str>,
}

/// The task that reads and writes a connection.
#[derive(Debug)]
pub(crate) struct Driver {
    task: AbortOnDropHandle<()>,
    /// The runtime of that task.
    runtime: Handle,
    /// The task of [`Connection::close_after`].
    closer: OnceLock<AbortOnDropHandle<()>>,
    /// When the server last replied.
    answered: Mutex<Instant>,
    /// When the last successful WAIT was sent. Locked during a WAIT.
    confirmed: tokio::sync::Mutex<Option<Instant>>,
}

impl Driver {
    fn new(task: impl Future<Output = ()> + Send + 'static) -> Arc<Self> {
        let task = AbortOnDropHandle::new(tokio::spawn(boxed(task)));
        Arc::new(Self {
            task,
            runtime: Handle::current(),
            closer: OnceLock::new(),
            answered: Mutex::new(Instant::now()),
            confirmed: Default::default(),
        })
    }

    /// Records that the server has answered.
    pub(crate) fn record_reply(&self) {
        *lock(&self.answered) = Instant::now();
    }

    fn is_idle(&self, limit: Duration) -> bool {
        lock(&self.answered).elapsed() >= limit
    }
}

/// What a connection is used for.
pub(crate) enum Purpose {
    /// Commands with this time limit for each reply.
    Commands(Duration),
    /// Commands that block. The caller limits their time.
    Blocking,
    /// Messages that the server sends to this listener.
    Listening(Arc<dyn AsyncPushSender>),
}

impl Connection {
    /// Opens a connection within `limit`. It runs on the calling runtime.
    pub(crate) async fn open(address: &Address, limit: Duration, purpose: &Purpose) -> RedisResult<Self> {
        let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let (protocol, config) = match purpose {
            Purpose::Commands(response) => (ProtocolVersion::RESP2, config.set_response_timeout(Some(*response))),
            Purpose::Blocking => (ProtocolVersion::RESP2, config),
            Purpose::Listening(listener) => {
                (ProtocolVersion::RESP3, config.set_push_sender(Listener(listener.clone())))
            }
        };

        let mut stage = Stage::Credentials;
        let opening = async {
            let address = address.clone().with_protocol(protocol).with_current_login().await?;
            stage = Stage::Connection;
            connect(&address, config, &mut stage).await.map_err(|error| errors::without_password(&address, error))
        };
        if let Ok(opened) = tokio::time::timeout(limit, boxed(opening)).await {
            return opened;
        }

        let limit = humantime::format_duration(limit);
        let late = match stage {
            Stage::Credentials => format!("the credentials callback did not return within {limit}"),
            Stage::Connection => format!("no connection within {limit}"),
            // A server without TLS waits for the end of a command.
            Stage::Tls => {
                format!("no reply to the TLS handshake within {limit}; if this port does not use TLS, write redis://")
            }
        };
        Err(io::Error::new(io::ErrorKind::TimedOut, late).into())
    }

    /// Closes the connection when `end` completes. Calls that wait for a reply fail then.
    pub(crate) fn close_after(&self, end: impl Future<Output = ()> + Send + 'static) {
        let task = self.driver.task.abort_handle();
        self.driver.closer.get_or_init(|| AbortOnDropHandle::new(tokio::spawn(boxed(end.map(move |()| task.abort())))));
    }

    /// Waits up to `limit` until so many replicas have all writes of this connection. Concurrent callers share a WAIT,
    /// because the server would run theirs one after the other.
    pub(crate) async fn await_replicas(self, replicas: u32, limit: Duration) -> RedisResult<()> {
        // In a task of its own, because a caller that is no longer polled would keep the lock.
        let confirmation = self.driver.runtime.clone().spawn(boxed(self.confirm_writes(replicas, limit)));
        confirmation.await.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::BrokenPipe).into()))
    }

    async fn confirm_writes(mut self, replicas: u32, limit: Duration) -> RedisResult<()> {
        let began = Instant::now();
        let unconfirmed = |detail| Err(redis::make_extension_error(UNCONFIRMED.to_owned(), Some(detail)));
        let late = || {
            unconfirmed(format!(
                "the primary has the write, but replicas={replicas} was not reached within {} ms",
                limit.as_millis()
            ))
        };

        let Ok(mut confirmed) = tokio::time::timeout(limit, self.driver.confirmed.lock()).await else { return late() };
        // A WAIT covers all earlier writes of its connection. So one that was sent after this call began covers this
        // caller's.
        if confirmed.is_some_and(|sent| sent > began) {
            return Ok(());
        }

        let sent = Instant::now();
        // Zero would wait without a limit.
        let left = u64::try_from(limit.saturating_sub(sent - began).as_millis()).unwrap_or(u64::MAX).max(1);
        match redis::cmd("WAIT").arg(replicas).arg(left).query_async::<u32>(&mut self.pipe).await {
            Ok(count) if count < replicas => late(),
            Ok(_) => {
                *confirmed = Some(sent);
                Ok(())
            }
            Err(error) if error.is_io_error() => Err(error),
            Err(error) => unconfirmed(format!("WAIT failed: {error}")),
        }
    }

    /// Returns false if the connection was closed.
    pub(crate) fn is_open(&self) -> bool {
        !self.driver.task.is_finished()
    }

    /// Returns whether the connection can be used. After `idle` without an answer, the connection sends a PING first: a
    /// load balancer may have dropped the connection without telling either side.
    pub(crate) async fn is_alive(&self, idle: Duration) -> bool {
        if !self.is_open() || !self.driver.is_idle(idle) {
            return self.is_open();
        }
        let mut pipe = self.pipe.clone();
        let ping = redis::cmd("PING");
        let answer = tokio::time::timeout(CHECK_TIMEOUT.min(idle / 2), pipe.req_packed_command(&ping)).await;
        let alive = match answer {
            Ok(Ok(_)) => true,
            // An error reply also shows that the connection works.
            Ok(Err(error)) => !breaks_connection(&error),
            Err(_) => false,
        };
        if alive {
            self.driver.record_reply();
        }
        alive
    }

    /// Returns the TLS version, or `None` if the connection is not encrypted.
    pub(crate) fn encryption(&self) -> Option<&'static str> {
        self.encryption
    }

    /// Returns the task that reads and writes the connection.
    pub(crate) fn driver(&self) -> Arc<Driver> {
        self.driver.clone()
    }
}

/// Adapts a listener to the client library.
struct Listener(Arc<dyn AsyncPushSender>);

impl AsyncPushSender for Listener {
    fn send(&self, info: PushInfo) -> Result<(), SendError> {
        self.0.send(info)
    }
}

/// What a new connection waits for.
enum Stage {
    Credentials,
    Connection,
    Tls,
}

/// Opens a connection, and updates `stage` on the way.
async fn connect(address: &Address, config: AsyncConnectionConfig, stage: &mut Stage) -> RedisResult<Connection> {
    match address.place() {
        ConnectionAddr::Tcp(host, port) => {
            // Tries all addresses at once, so that one without a reply does not delay the others.
            let addresses = tokio::net::lookup_host((host.as_str(), *port)).await?;
            let connects: Vec<_> = addresses.map(|address| Box::pin(TcpStream::connect(address))).collect();
            if connects.is_empty() {
                return Err(
                    io::Error::new(io::ErrorKind::NotFound, "its host name does not resolve to an address").into()
                );
            }
            let (stream, _) = select_ok(connects).await?;
            // With Nagle's algorithm, the end of each batch would wait for a delayed acknowledgement.
            stream.set_nodelay(true)?;
            SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
            let Some(tls) = address.tls() else { return drive(address, config, stream, None).await };
            *stage = Stage::Tls;
            let (stream, version) = tls.encrypt(host, stream).await?;
            *stage = Stage::Connection;
            drive(address, config, stream, Some(version)).await
        }
        #[cfg(unix)]
        ConnectionAddr::Unix(path) => drive(address, config, tokio::net::UnixStream::connect(path).await?, None).await,
        _ => Err(io::Error::from(io::ErrorKind::Unsupported).into()),
    }
}

async fn drive<S>(
    address: &Address,
    config: AsyncConnectionConfig,
    stream: S,
    encryption: Option<&'static str>,
) -> RedisResult<Connection>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (pipe, driver) = MultiplexedConnection::new_with_config(address.login(), stream, config).await?;
    Ok(Connection { pipe, driver: Driver::new(driver), encryption })
}

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        self.pipe.req_packed_command(command)
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        commands: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.pipe.req_packed_commands(commands, offset, count)
    }

    fn get_db(&self) -> i64 {
        self.pipe.get_db()
    }
}
