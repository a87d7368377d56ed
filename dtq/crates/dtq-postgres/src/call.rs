//! Sends calls to the procedures of entry_points.sql.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dtq_core::internal::clock::Clock;
use dtq_core::internal::{boxed, failpoint};
use dtq_core::store::call_counts::counted;
use dtq_core::store::remote::batches::{self, Item};
use dtq_core::store::{Result, StoreError};
use dtq_core::types::QueueName;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Error, Row};

use crate::connection::errors;
use crate::connection::pool::{Borrowed, Urgency};
use crate::connection::session::Session;
use crate::json::{self, bigint, millis};
use crate::{PostgresStore, schema, subject};

type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// A call that has not been sent.
#[must_use]
pub(crate) struct Call {
    store: PostgresStore,
    operation: &'static str,
    /// Its name in errors and metrics.
    label: &'static str,
    queue: Option<QueueName>,
    request: String,
    attachments: Vec<Option<Bytes>>,
}

/// The payloads, results or checkpoints of a reply.
pub(crate) struct Attachments(std::vec::IntoIter<Option<Vec<u8>>>);

impl Attachments {
    /// Returns the next one, or `None` if it is NULL.
    pub(crate) fn take(&mut self) -> Option<Bytes> {
        self.0.next().flatten().map(Bytes::from)
    }

    /// Returns the remaining ones.
    pub(crate) fn rest(self) -> Vec<Bytes> {
        self.0.map(|bytes| bytes.unwrap_or_default().into()).collect()
    }
}

impl PostgresStore {
    pub(crate) fn call(&self, operation: &'static str, request: impl Into<Value>) -> Call {
        self.call_with(operation, &request.into())
    }

    pub(crate) fn call_with(&self, operation: &'static str, request: &Value) -> Call {
        Call {
            store: self.clone(),
            operation,
            label: operation,
            queue: None,
            request: json::encode(request),
            attachments: Vec::new(),
        }
    }

    /// Returns the time in milliseconds if a test has replaced the server's clock.
    pub(crate) fn test_time(&self) -> Option<i64> {
        let clock = &self.target.options.clock;
        if matches!(clock, Clock::Manual(_)) { Some(clock.now().as_millis()) } else { None }
    }

    pub(crate) fn corrupt(&self, operation: &'static str, detail: impl ToString) -> StoreError {
        StoreError::corrupt(operation, self.location.address.clone(), detail.to_string())
    }
}

impl Call {
    pub(crate) fn labelled(self, label: &'static str) -> Self {
        Self { label, ..self }
    }

    pub(crate) fn in_queue(self, queue: &QueueName) -> Self {
        Self { queue: Some(queue.clone()), ..self }
    }

    pub(crate) fn attach<'a>(self, attachments: impl IntoIterator<Item = Option<&'a Bytes>>) -> Self {
        Self { attachments: attachments.into_iter().map(Option::<&Bytes>::cloned).collect(), ..self }
    }

    pub(crate) async fn send<T: DeserializeOwned>(self) -> Result<T> {
        Ok(self.send_for_attachments().await?.0)
    }

    pub(crate) async fn send_for_attachments<T: DeserializeOwned>(self) -> Result<(T, Attachments)> {
        let (label, location) = (self.label, Arc::clone(&self.store.location));
        let patience = self.time_limit();
        self.send_within(patience).await?.ok_or_else(|| {
            let detail = "the queue is still applying a large number of calls from transactions".into();
            StoreError::refused(label, location.address.clone(), detail, "; try again in a moment")
        })
    }

    /// Repeats the call while it must wait for requests, see requests.sql. Returns `None` if it still must after
    /// `patience`.
    pub(crate) async fn send_within<T: DeserializeOwned>(self, patience: Duration) -> Result<Option<(T, Attachments)>> {
        let began = Instant::now();
        let call = Arc::new(self);
        let unreadable = |detail: String| call.store.corrupt(call.label, detail).after_partial_success();
        let mut urgency = call.urgency();
        let reply = loop {
            break match Arc::clone(&call).start(urgency).await {
                Ok(Ok(row)) if !row.try_get("must_wait").unwrap_or(false) => {
                    read(&row).map(Some).map_err(|error| unreadable(error.to_string()))
                }
                Ok(Ok(_)) if began.elapsed() >= patience => Ok(None),
                Ok(Ok(_)) => {
                    // A claim must not queue up, because the worker's other queues wait for it.
                    if patience >= call.time_limit() {
                        urgency = Urgency::Repeat;
                    }
                    continue;
                }
                Ok(Err(error)) => Err(error),
                Err(_) => Err(unreadable("the call has panicked".into())),
            };
        };
        counted(call.label, began, reply)
    }

    /// The server gives up after 75% of the client's timeout, so that the caller knows that nothing was changed.
    fn time_limit(&self) -> Duration {
        self.store.target.options.response_timeout / 4 * 3
    }

    /// Runs the call on the store's thread. If the caller gives up, the call is either not sent, or runs to its end.
    fn start(self: Arc<Self>, urgency: Urgency) -> oneshot::Receiver<Result<Row>> {
        let (mut sender, receiver) = oneshot::channel();
        let counts = &self.store.target.options.counts;
        counts.total.fetch_add(1, Ordering::Relaxed);
        counts.in_flight.fetch_add(1, Ordering::Relaxed);
        self.store.io.handle.clone().spawn(boxed(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                connection = boxed(self.store.pool.borrow(urgency)) => {
                    let _ = sender.send(match connection {
                        Ok(connection) => self.exchange(connection).await,
                        Err(error) => Err(error.convert(self.label, &self.store.location.address)),
                    });
                }
            }
            self.store.target.options.counts.in_flight.fetch_sub(1, Ordering::Relaxed);
        }));
        receiver
    }

    fn urgency(&self) -> Urgency {
        match self.operation {
            "heartbeat" | "renew" => Urgency::Vital,
            "next_work" | "cancellations" | "due_kept_steps" | "add_to_series" | "try_lock_sampling" => Urgency::Poll,
            _ => Urgency::Ordinary,
        }
    }

    /// Sends the call, after installing the schema if necessary. Discards the connection if it is no longer usable.
    async fn exchange(&self, connection: Borrowed<'_>) -> Result<Row> {
        let PostgresStore { pool, target, location, notifications, has_tables, .. } = &self.store;
        let operation = self.label;
        let store = &location.address;
        let session = &connection.session;
        let reply = 'reply: {
            // The call would find that out too, but with an error in the server's log.
            if !has_tables.load(Ordering::Relaxed) {
                let sql = "SELECT pg_catalog.to_regproc($1) IS NOT NULL";
                match self.query(session, sql, &[(&self.store.marker(), Type::TEXT)]).await {
                    Some(Ok(row)) if row.try_get(0).unwrap_or(false) => {}
                    Some(Ok(_)) => boxed(self.store.install_on_first_use(session)).await?,
                    failure => break 'reply failure,
                }
                has_tables.store(true, Ordering::Relaxed);
            }
            match self.run(session).await {
                Some(Err(error)) if errors::needs_migration(&error) => {
                    boxed(self.store.install_on_first_use(session)).await?;
                    self.run(session).await
                }
                reply => reply,
            }
        };
        match reply {
            Some(Ok(row)) => {
                failpoint::reach(operation, "applied");
                if let Ok(Some(work)) = row.try_get("work") {
                    notifications.announce_locally(work);
                }
                Ok(row)
            }
            Some(Err(error)) if errors::is_in_doubt(&error) => {
                pool.discard(connection);
                Err(StoreError::unreachable(operation, store.clone(), self.describe(&error), true))
            }
            Some(Err(error)) => {
                if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) {
                    // After a failover, only a new connection finds the primary.
                    pool.discard_all(connection);
                }
                Err(errors::convert_with_detail(&error, self.describe(&error), operation, store))
            }
            None => {
                pool.discard(connection).abandon(target);
                Err(StoreError::timeout(operation, store.clone(), self.longest_silence()))
            }
        }
    }

    /// Describes an error. If the server has raised it, that includes what the call concerned, and where it failed.
    fn describe(&self, error: &Error) -> String {
        let detail = errors::detail(error);
        if error.as_db_error().is_none() {
            return detail;
        }
        let request = json::decode(&self.request).unwrap_or_default();
        let queue = self.queue.as_ref().map(|queue| format!("queue {queue}"));
        let function = errors::function(error).map(|function| format!("in {function}"));
        let subject = subject::describe(self.operation, &request);
        let context = Vec::from_iter([queue, subject, function].into_iter().flatten());
        if context.is_empty() { detail } else { format!("{detail} ({})", context.join(", ")) }
    }

    async fn run(&self, session: &Session) -> Option<Result<Row, Error>> {
        let target = &self.store.target;
        // The four NULLs are placeholders for the OUT parameters.
        let sql = format!(
            "CALL {}_{}({}, $1, $2, $3, $4, $5::pg_catalog.jsonb, $6, NULL, NULL, NULL, NULL)",
            target.qualify("run"),
            self.operation,
            schema::VERSION
        );
        let parameters: [Parameter<'_>; _] = [
            (&i32::try_from(millis(self.time_limit())).unwrap_or(i32::MAX).max(1), Type::INT4),
            (&bigint(target.options.event_log_size), Type::INT8),
            (&self.store.test_time(), Type::INT8),
            (&self.queue.as_ref().map(QueueName::as_str), Type::TEXT),
            (&self.request, Type::TEXT),
            (&Vec::from_iter(self.attachments.iter().map(Option::as_deref)), Type::BYTEA_ARRAY),
        ];
        self.query(session, &sql, &parameters).await
    }

    /// Returns `None` after a timeout. The statement is unnamed and has its types, so it takes one round trip and
    /// leaves no state in the session.
    async fn query(&self, session: &Session, sql: &str, parameters: &[Parameter<'_>]) -> Option<Result<Row, Error>> {
        session.unless_silent(self.longest_silence(), boxed(session.client.query_typed_one(sql, parameters))).await
    }

    /// Returns how long the connection may be silent before the call times out.
    ///
    /// The end of a large request waits in the buffer of the socket, where its progress cannot be seen. This allows for
    /// a line of about 1 Mbit/s.
    fn longest_silence(&self) -> Duration {
        const SOCKET_BUFFER: usize = 4 << 20;
        const BYTES_PER_SECOND: usize = 128 << 10;
        let buffered = self.attachments.iter().flatten().map(Bytes::len).sum::<usize>().min(SOCKET_BUFFER);
        let time_to_send = Duration::from_secs((buffered / BYTES_PER_SECOND) as u64);
        self.store.target.options.response_timeout.saturating_add(time_to_send)
    }
}

fn read<T: DeserializeOwned>(row: &Row) -> Result<(T, Attachments), Box<dyn std::error::Error>> {
    let body = json::decode(row.try_get::<_, Option<&str>>("body")?.unwrap_or("null"))?;
    let attachments: Option<Vec<_>> = row.try_get("attachments")?;
    Ok((body, Attachments(attachments.unwrap_or_default().into_iter())))
}

/// Sends items in [batches](batches::split), one after the other. Returns the outcomes in the order of the items.
pub(crate) async fn in_batches<'a, I, T, F: Future<Output = Result<Vec<T>>>>(
    items: &'a [I],
    queue_of: impl Fn(&'a I) -> &'a QueueName,
    attachment_of: impl Fn(&'a I) -> Option<&'a Bytes>,
    send: impl Fn(&'a QueueName, Vec<&'a I>) -> F,
) -> Result<Vec<T>> {
    let describe = |(index, item)| Item {
        index,
        queue: queue_of(item),
        once: None,
        bytes: attachment_of(item).map_or(0, Bytes::len),
    };
    let mut outcomes = Vec::with_capacity(items.len());
    for batch in batches::split(items.iter().enumerate().map(describe)) {
        match send(batch.queue, batch.items.iter().map(|&index| &items[index]).collect()).await {
            Ok(more) => outcomes.extend(batch.items.into_iter().zip(more)),
            Err(error) if outcomes.is_empty() => return Err(error),
            Err(error) => return Err(error.after_partial_success()),
        }
    }
    outcomes.sort_by_key(|&(index, _)| index);
    Ok(outcomes.into_iter().map(|(_, outcome)| outcome).collect())
}
