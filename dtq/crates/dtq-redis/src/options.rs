//! Options of the Redis store.

use std::time::Duration;

use dtq_core::store::credentials::CredentialsProvider;

pub(super) const DEFAULT_PREFIX: &str = "dtq";

/// Options of a Redis or Valkey store, for [`Client::redis`].
///
/// ```
/// let options = dtq::RedisOptions::default().prefix("shop").event_log_size(10_000);
/// ```
///
/// # Connections
///
/// A worker opens four connections to a single server. It opens one more if the program has workflows, one more if it
/// serves a queue of plain functions alongside other queues, and one more for each subscriber. On a cluster, it opens
/// two for each node that it uses, plus one for each of its queues, or two per queue if it has workflows.
///
/// A client opens one connection for each Tokio runtime that uses it, and a second one if that runtime waits for
/// results. Most programs have one runtime, but actix-web has one for each of its threads.
///
/// # TLS
///
/// The schemes `rediss://`, `rediss+sentinel://` and `rediss+cluster://` need the `tls` feature. All connections then
/// use TLS, including those of subscribers and of `Publisher`. The URL takes these options, whose files are in PEM
/// format and are read when the program starts:
///
/// | Option | Meaning |
/// |---|---|
/// | `ca=FILE` | The only trusted CAs. Default: those of the system, or of `SSL_CERT_FILE` and `SSL_CERT_DIR` |
/// | `cert=FILE`, `key=FILE` | The client certificate and its private key, for mutual TLS |
/// | `server_name=NAME` | The name that every server certificate must contain. Default: the host of each server |
///
/// The name must be in the certificate's `subjectAltName`. A self-signed certificate that is its own CA does not work.
/// Sign one with a private CA instead, and pass that CA as `ca`.
///
/// # Logins
///
/// A `password_file` contains only the password, and a trailing newline is ignored. It must be readable when the
/// program starts. Open connections stay logged in after the password changes. If the server rejects a login, a running
/// worker retries until it succeeds, but at start-up a rejected login is an error.
///
/// Of the user's rights, `+role` is for Sentinel, and `+cluster|slots` is for Cluster. `+info` lets clients check the
/// server's settings. Without it, or if the server has disabled `INFO`, check them yourself and add
/// `allow_eviction=true` to the URL.
///
/// # Sentinel
///
/// The default port of a sentinel is 26379. The sentinels' own user is `default`, unless `sentinel_user` names another,
/// and needs the permission `+sentinel|get-master-addr-by-name`. In a `sentinel_password`, write `%26` for `&` and
/// `%2B` for `+`.
///
/// Sentinels start a failover once the primary has been unreachable for `down-after-milliseconds`, which is 30 seconds
/// by default. Every process asks them for the current primary once a second. If none replies, existing connections
/// keep working for as long as their server is a primary, but new connections fail. An enqueue waits for a new primary
/// for up to the connect timeout.
///
/// If a task's claim had not reached the new primary, its settlement is rejected as stale, and the task runs again. If
/// the new primary's clock is behind, it can give a new task the id of one that the failover lost, and a `Handle` that
/// you kept then refers to the new task. If one worker claims both tasks, late writes of the lost task can also reach
/// the new one.
///
/// # Cluster
///
/// A cluster has only database 0, and each queue uses the clock of its own node.
///
/// While a node is down, workers carry on with their other queues, although tasks can start a few seconds late. A task
/// that is waiting for the missing node keeps its slot. Listings return the queues that they can reach, and name the
/// missing ones.
///
/// The lists of queues and workers, the task definitions and the dashboard's sessions are in the hash slot of the name
/// `@fleet`. While its node is down, results arrive a second late. Enqueues and commands still work for any queue on
/// another node, provided that the queue has held a task before. The `workers` command fails, and so do `events`
/// without `--queue`, a dashboard with a login, and enqueuing a task by name from a program that does not contain it.
///
/// If a workflow calls a step in another queue, the call is first stored in the workflow's queue, and a worker then
/// *transfers* it to the step's queue. Outcomes and cancellations travel in the same way, so a cancelled step can still
/// start until the transfer. Workers repeat a transfer that a crash interrupts, or that a failover undoes within a
/// minute. If a failover loses the call itself, the workflow calls the step again, although the first task may already
/// have run. With a task key, both calls share one task.
///
/// # Waiting for replicas
///
/// With `replicas=N` in the URL, enqueues and signals use the `WAIT` command, for up to half the response timeout. If
/// only some tasks need that, use two clients. With the server setting `min-replicas-to-write N`, a primary that knows
/// its replicas are missing refuses a task outright, instead of leaving it unconfirmed. It then also refuses all writes
/// from workers.
///
/// # Damaged data
///
/// An unfinished task that another program has overwritten becomes a dead letter of the kind `undecodable`, and the
/// worker logs `damaged task failed`. The record of a delayed or waiting task is the only copy of its name and
/// arguments. Its dead letter is therefore named `(unknown)`, and cannot be requeued. Its keys no longer prevent
/// duplicates, and its `on_failure` task is not enqueued.
///
/// If a finished task other than a dead letter is unreadable, `get` returns an error that names it, and listings log it
/// and leave it out. If the link from a step to its task is unreadable, the step fails, although its task may still
/// run.
///
/// Deleting an entry from one of dtq's streams deletes its task. Tasks that wait for a deleted or damaged one continue
/// when workers notice, which can take a while in a long backlog. Workers do not check tasks with a `ttl`, workflows
/// with a timer, or steps in another queue of a cluster. To continue an ordered group at once, use the `run-now`
/// command on a waiting task. If a workflow does not continue, cancel it with `--force`.
///
/// Rewinding a consumer group with `XGROUP SETID` delivers running tasks a second time, although the store still
/// accepts only one result.
///
/// # Migrations
///
/// The first call for each queue migrates it. A user who may not write is asked for `store migrate` instead. Each call
/// of the migration reads about 128 delayed tasks, retrying tasks or dead letters, and if the process is killed, the
/// next call continues. Data from before format 1 has no version, so dtq cannot recognize it.
///
/// [`Client::redis`]: https://docs.rs/dtq/latest/dtq/struct.Client.html#method.redis
#[derive(Debug, Clone)]
pub struct RedisOptions {
    pub(crate) prefix: String,
    pub(crate) response_timeout: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) event_log_size: u64,
    pub(crate) only_messages: bool,
    pub(crate) credentials: Option<CredentialsProvider>,
}

impl Default for RedisOptions {
    fn default() -> Self {
        Self {
            prefix: DEFAULT_PREFIX.to_owned(),
            response_timeout: Duration::from_secs(5),
            connect_timeout: Duration::from_secs(5),
            event_log_size: 4096,
            only_messages: false,
            credentials: None,
        }
    }
}

impl RedisOptions {
    /// Returns the default options.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the prefix of all keys. Deployments with different prefixes are independent. Default: `dtq`. The `prefix`
    /// option of the URL also sets it.
    #[must_use]
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }

    /// Sets the maximum wait for a reply. For commands that block, it is added to their own time limit. Default: 5 s.
    #[must_use]
    pub fn response_timeout(self, response_timeout: Duration) -> Self {
        Self { response_timeout, ..self }
    }

    /// Sets the maximum wait for a connection. Default: 5 s.
    #[must_use]
    pub fn connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout, ..self }
    }

    /// Sets the approximate maximum number of entries in each event log. An entry contains the events of one
    /// transition. Default: 4096.
    #[must_use]
    pub fn event_log_size(self, event_log_size: u64) -> Self {
        Self { event_log_size, ..self }
    }

    /// Skips the checks of the server's settings, for a server that has only the messages of other programs.
    #[must_use]
    #[doc(hidden)]
    pub fn only_messages(self) -> Self {
        Self { only_messages: true, ..self }
    }

    /// Sets a callback for the login of each new connection, in place of a password in the URL. Sentinels do not get
    /// these credentials, and neither does a separate `--subscribe-url`. Default: none.
    ///
    /// The callback must return within the connect timeout, so cache a token that is slow to fetch. While the callback
    /// fails, dtq treats the store as unreachable.
    #[must_use]
    pub fn credentials(self, credentials: CredentialsProvider) -> Self {
        Self { credentials: Some(credentials), ..self }
    }
}
