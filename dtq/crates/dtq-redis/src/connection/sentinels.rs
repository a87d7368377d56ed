//! Finds the primary that the sentinels name, and closes its connections when they name another.
//!
//! A replaced primary can accept writes until a sentinel reaches it, and then discards them. So a process does not wait
//! for an error of the server: it asks the sentinels every second.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use dtq_core::internal::{boxed, join_boxed, lock};
use futures_util::StreamExt;
use futures_util::future::select_ok;
use futures_util::stream::FuturesUnordered;
use redis::{ErrorKind, RedisError, RedisResult, Value};
use tokio::runtime;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::address::{Address, Host};
use super::socket::{Connection, Purpose};
use super::{errors, misconfigured};
use crate::reply;

/// How often a process asks the sentinels while it has connections to the primary.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two attempts to connect during a failover.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a new connection waits for the other sentinels after the first one has named a primary.
const GRACE: Duration = Duration::from_millis(200);

/// The sentinels of a URL. All handles of a store share them.
pub(crate) struct Sentinels {
    /// The name under which the sentinels know the primary.
    name: String,
    addresses: Vec<Address>,
    /// The server of the latest connection.
    primary: Mutex<Option<Arc<Primary>>>,
}

/// The state that all connections to a primary share.
struct Primary {
    host: Host,
    address: Address,
    /// Locked by the connection that checks the sentinels for all others of its runtime. When it closes, the next one
    /// continues. Each runtime has its own lock, so that a blocked one does not hide a failover from lease renewals.
    checking: Mutex<HashMap<runtime::Id, Weak<tokio::sync::Mutex<()>>>>,
    /// Cancelled when another server has become the primary. That closes all connections to this one.
    replaced: CancellationToken,
}

impl Primary {
    fn lock_of_this_runtime(&self) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = lock(&self.checking);
        locks.retain(|_, shared| shared.strong_count() > 0);
        let shared = locks.entry(runtime::Handle::current().id()).or_default();
        let own = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&own);
        own
    }
}

impl Sentinels {
    pub(crate) fn new(name: String, addresses: Vec<Address>) -> Self {
        Self { name, addresses, primary: Mutex::default() }
    }

    /// Returns the server of the latest connection.
    pub(crate) fn primary(&self) -> Option<Host> {
        lock(&self.primary).as_ref().map(|primary| primary.host.clone())
    }

    /// Connects to the primary with the login of `store`. Waits up to `limit` for a failover.
    pub(crate) async fn connect(
        self: &Arc<Self>,
        store: &Address,
        limit: Duration,
        purpose: &Purpose,
    ) -> RedisResult<Connection> {
        let deadline = Instant::now() + limit;
        let mut links = self.empty_links();
        let hint = if store.tls().is_some() { "; if their ports do not use TLS, write redis+sentinel://" } else { "" };
        // The latest obstacle, which the error names if the time runs out.
        let mut reason = format!("no sentinel replied{hint}");

        let attempts = async {
            loop {
                let error = match self.ask_all(&mut links, limit, GRACE).await {
                    Err(error) => error,
                    Ok(hosts) => {
                        reason =
                            format!("the sentinels report {} as the primary, but it does not respond as one", hosts[0]);
                        let open = |host: &Host| Box::pin(open_primary(store, host.clone(), limit, purpose));
                        let opens = select_ok(hosts.iter().map(open));
                        tokio::select! {
                            opened = opens => match opened {
                                Ok((found, _)) => return Ok(found),
                                Err(error) => error,
                            },
                            // A primary that is frozen accepts the connection and never replies.
                            () = self.until_other_primary(&hosts, &mut links, limit) => continue,
                        }
                    }
                };
                if !errors::explain("connect", store, limit, &error).is_transient() {
                    return Err(error);
                }
                reason = store.scrub(&error.to_string());
                sleep(RETRY_PAUSE).await;
            }
        };
        let Ok(found) = timeout_at(deadline, attempts).await else {
            let late = format!("no primary within {}: {reason}", humantime::format_duration(limit));
            return Err(io::Error::new(io::ErrorKind::TimedOut, late).into());
        };

        let (connection, host) = found?;
        let sentinels = self.clone();
        let primary = self.record_primary(store, host);
        connection.close_after(async move {
            primary.replaced.run_until_cancelled(sentinels.until_replaced(&primary, limit)).await;
            primary.replaced.cancel();
        });
        Ok(connection)
    }

    /// Returns when the sentinels no longer name exactly these hosts.
    async fn until_other_primary(&self, hosts: &[Host], links: &mut [Option<Connection>], limit: Duration) {
        loop {
            sleep(RETRY_PAUSE).await;
            if self.ask_all(links, limit, GRACE).await.is_ok_and(|named| named != hosts) {
                return;
            }
        }
    }

    /// Returns the sentinels that name no primary within a second.
    pub(crate) async fn failing(&self) -> Vec<String> {
        let checks = self.addresses.iter().map(|sentinel| async {
            let has_failed = self.ask(sentinel, &mut None, CHECK_INTERVAL).await.is_err();
            if has_failed { Some(sentinel.place().to_string()) } else { None }
        });
        join_boxed(checks).await.into_iter().flatten().collect()
    }

    /// Returns the shared state of a primary, and logs a change of the primary.
    fn record_primary(&self, store: &Address, host: Host) -> Arc<Primary> {
        let mut latest = lock(&self.primary);
        match &*latest {
            Some(known) if known.host != host => tracing::info!(from = %known.host, to = %host, "primary changed"),
            Some(known) if !known.replaced.is_cancelled() => return known.clone(),
            _ => {}
        }
        let primary =
            Primary { address: store.at(&host), host, checking: Mutex::default(), replaced: CancellationToken::new() };
        latest.insert(Arc::new(primary)).clone()
    }

    /// Returns when the sentinels name another primary. While no sentinel replies, the server's own role counts.
    async fn until_replaced(&self, primary: &Primary, limit: Duration) {
        let _checking = primary.lock_of_this_runtime().lock_owned().await;
        let mut links = self.empty_links();
        let mut link = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let is_replaced = match self.ask_all(&mut links, limit, CHECK_INTERVAL).await {
                Ok(hosts) => !hosts.contains(&primary.host),
                Err(_) => send(&primary.address, &mut link, &["ROLE"], limit).await.is_ok_and(|role| !is_primary(role)),
            };
            if is_replaced {
                return;
            }
        }
    }

    /// Returns an empty *link* for each sentinel. A link caches a connection between two commands, see [`send`].
    fn empty_links(&self) -> Vec<Option<Connection>> {
        vec![None; self.addresses.len()]
    }

    /// Returns the server that most sentinels name, or several after a tie. A single sentinel may have missed a
    /// failover. `grace` limits the wait after the first reply.
    async fn ask_all(
        &self,
        links: &mut [Option<Connection>],
        limit: Duration,
        grace: Duration,
    ) -> RedisResult<Vec<Host>> {
        let mut replies = FuturesUnordered::new();
        for (sentinel, link) in self.addresses.iter().zip(links) {
            replies.push(self.ask(sentinel, link, limit));
        }

        let first = errors::first_success(&mut replies, |error| error.kind() == ErrorKind::InvalidClientConfig).await;
        let mut named = vec![first.unwrap_or_else(|| Err(misconfigured("its URL has no sentinel".to_owned())))?];
        let others = async {
            while let Some(reply) = replies.next().await {
                named.extend(reply);
            }
        };
        // A sentinel that is late has no vote.
        let _ = timeout(grace, others).await;

        named.sort();
        let most = named.chunk_by(Host::eq).map(<[Host]>::len).max();
        Ok(named.chunk_by(Host::eq).filter(|votes| Some(votes.len()) == most).map(|votes| votes[0].clone()).collect())
    }

    async fn ask(&self, sentinel: &Address, link: &mut Option<Connection>, limit: Duration) -> RedisResult<Host> {
        let reply = send(sentinel, link, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", &self.name], limit).await;
        let (name, port) =
            redis::from_redis_value(reply.map_err(|error| explain(sentinel, &error))?).map_err(|_| {
                let place = sentinel.place();
                let name = &self.name;
                misconfigured(format!(
                    "sentinel {place} has no primary named {name:?}: SENTINEL MASTERS lists the names"
                ))
            })?;
        Ok(Host { name, port })
    }
}

/// Sends a command on the connection in `link`, or on a new one. Keeps the connection only after a reply.
async fn send(to: &Address, link: &mut Option<Connection>, words: &[&str], limit: Duration) -> RedisResult<Value> {
    let mut connection = match link.take().filter(Connection::is_open) {
        Some(connection) => connection,
        None => boxed(Connection::open(to, limit, &Purpose::Commands(limit))).await?,
    };
    let reply = redis::Cmd::new().arg(words).query_async(&mut connection).await?;
    *link = Some(connection);
    Ok(reply)
}

/// Returns a new connection and its host, if that server is a primary.
async fn open_primary(
    store: &Address,
    host: Host,
    limit: Duration,
    purpose: &Purpose,
) -> RedisResult<(Connection, Host)> {
    let failed = |why: &dyn std::fmt::Display| {
        io::Error::other(format!("the sentinels report {host} as the primary: {why}")).into()
    };
    let opened = boxed(Connection::open(&store.at(&host), limit, purpose)).await;
    let mut connection = opened.map_err(|error| if error.is_io_error() { failed(&error) } else { error })?;
    if is_primary(redis::cmd("ROLE").query_async(&mut connection).await?) {
        Ok((connection, host))
    } else {
        Err(failed(&"it is a replica"))
    }
}

fn is_primary(role: Value) -> bool {
    reply::list(role).and_then(|parts| reply::text(parts.into_iter().next()?)).as_deref() == Some("master")
}

/// Adds the sentinel and the remedy to its error.
fn explain(sentinel: &Address, error: &RedisError) -> RedisError {
    let place = sentinel.place();
    let detail = sentinel.scrub(&error.to_string());
    let is_login_rejected = error.kind() == ErrorKind::AuthenticationFailed
        || matches!(error.code(), Some("NOAUTH" | "WRONGPASS" | "DENIED"));
    let problem = if is_login_rejected {
        "rejected the login: check the sentinel_user and sentinel_password options in the URL"
    } else if error.code() == Some("NOPERM") {
        "denied the request: grant its user the permission +sentinel|get-master-addr-by-name"
    } else if error.kind() == ErrorKind::InvalidClientConfig {
        "cannot be used over TLS"
    } else if detail.contains("unknown command") {
        "is not a sentinel: use a sentinel port, such as 26379"
    } else {
        let may_need_tls = error.is_connection_dropped() && !error.is_connection_refusal() && sentinel.tls().is_none();
        let hint = if may_need_tls { "; if this port uses TLS, write rediss+sentinel://" } else { "" };
        return io::Error::other(format!("no sentinel replied; {place}: {detail}{hint}")).into();
    };
    misconfigured(format!("sentinel {place} {problem} ({detail})"))
}
