//! Sends calls to the procedure `run` in entry_point.sql.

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
use crate::json::{self, bigint, millis, object};
use crate::{PostgresStore, schema};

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
        Call {
            store: self.clone(),
            operation,
            label: operation,
            queue: None,
            request: json::encode(&request.into()),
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
        let began = Instant::now();
        let store = self.store.clone();
        let label = self.label;
        let unreadable = |detail: String| store.corrupt(label, detail).after_partial_success();
        let reply = match self.start().await {
            Ok(Ok(row)) => read(&row).map_err(|error| unreadable(error.to_string())),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(unreadable("the call has panicked".into())),
        };
        counted(label, began, reply)
    }

    /// Runs the call on the store's thread. If the caller gives up, the call is either not sent, or runs to its end.
    fn start(self) -> oneshot::Receiver<Result<Row>> {
        let (mut sender, receiver) = oneshot::channel();
        let counts = &self.store.target.options.counts;
        counts.total.fetch_add(1, Ordering::Relaxed);
        counts.in_flight.fetch_add(1, Ordering::Relaxed);
        self.store.io.handle.clone().spawn(boxed(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                connection = boxed(self.store.pool.borrow(self.urgency())) => {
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

    /// Sends the call, and repeats it once if the schema had to be installed first. Discards the connection if it is no longer usable.
    async fn exchange(&self, connection: Borrowed<'_>) -> Result<Row> {
        let PostgresStore { pool, target, location, notifications, .. } = &self.store;
        let operation = self.label;
        let store = &location.address;
        let mut reply = self.run(&connection.session).await;
        if matches!(&reply, Some(Err(error)) if errors::needs_migration(error)) {
            boxed(self.store.install_on_first_use(&connection.session)).await?;
            reply = self.run(&connection.session).await;
        }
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
                Err(StoreError::unreachable(operation, store.clone(), errors::detail(&error), true))
            }
            Some(Err(error)) => {
                if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) {
                    // After a failover, only a new connection finds the primary.
                    pool.discard(connection);
                }
                Err(errors::convert(&error, operation, store))
            }
            None => {
                pool.discard(connection).abandon(target);
                Err(StoreError::timeout(operation, store.clone(), self.longest_silence()))
            }
        }
    }

    /// Returns `None` after a timeout. The statement is unnamed and has its types, so it takes one round trip and leaves no state in
    /// the session.
    async fn run(&self, session: &Session) -> Option<Result<Row, Error>> {
        let target = &self.store.target;
        let options = object! {
            "event_log_size": bigint(target.options.event_log_size),
            // The server gives up after 75% of the client's timeout, so that the caller knows that nothing was changed.
            "lock_timeout_ms": millis(target.options.response_timeout / 4 * 3).clamp(1, i32::MAX.into()),
            "test_time": self.store.test_time(),
        };
        // The three NULLs are placeholders for the OUT parameters.
        let sql = format!("CALL {}({}, $1, $2, $3, $4, $5, NULL, NULL, NULL)", target.qualify("run"), schema::VERSION);
        let parameters: [(&(dyn ToSql + Sync), _); _] = [
            (&self.operation, Type::TEXT),
            (&self.queue.as_ref().map(QueueName::as_str), Type::TEXT),
            (&self.request, Type::TEXT),
            (&Vec::from_iter(self.attachments.iter().map(Option::as_deref)), Type::BYTEA_ARRAY),
            (&options.to_string(), Type::TEXT),
        ];
        session.unless_silent(self.longest_silence(), boxed(session.client.query_typed_one(&sql, &parameters))).await
    }

    /// Returns how long the connection may be silent before the call times out.
    ///
    /// The end of a large request waits in the buffer of the socket, where its progress cannot be seen. This allows for a line of
    /// about 1 Mbit/s.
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
