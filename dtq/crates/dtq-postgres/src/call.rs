//! Sends calls to the procedure `run` in entry_point.sql.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use deadpool::managed::{Object, PoolError};
use dtq_core::internal::clock::Clock;
use dtq_core::store::call_counts::counted;
use dtq_core::store::{BATCH, Result, StoreError};
use dtq_core::types::QueueName;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error, Row};

use crate::connection::errors;
use crate::connection::pool::{ConnectError, Connector};
use crate::json::{self, bigint, millis, object};
use crate::{PostgresStore, schema};

/// A call that has not been sent.
#[must_use]
pub(crate) struct Call<'a> {
    store: &'a PostgresStore,
    operation: &'static str,
    queue: Option<&'a QueueName>,
    request: String,
    attachments: Vec<Option<&'a [u8]>>,
}

/// The payloads, results or checkpoints of a reply.
pub(crate) struct Attachments(std::vec::IntoIter<Option<Vec<u8>>>);

impl Attachments {
    /// Returns the next one, or `None` if it is NULL.
    pub(crate) fn take(&mut self) -> Option<Bytes> {
        self.0.next().flatten().map(Bytes::from)
    }
}

impl PostgresStore {
    pub(crate) fn call(&self, operation: &'static str, request: impl Into<Value>) -> Call<'_> {
        Call { store: self, operation, queue: None, request: json::encode(&request.into()), attachments: Vec::new() }
    }

    pub(crate) fn corrupt(&self, operation: &'static str, detail: impl ToString) -> StoreError {
        StoreError::Corrupt { operation, store: self.location.address.clone(), detail: detail.to_string() }
    }
}

impl<'a> Call<'a> {
    pub(crate) fn in_queue(self, queue: &'a QueueName) -> Self {
        Self { queue: Some(queue), ..self }
    }

    pub(crate) fn attach(self, attachments: impl IntoIterator<Item = Option<&'a Bytes>>) -> Self {
        Self { attachments: attachments.into_iter().map(|bytes| bytes.map(Bytes::as_ref)).collect(), ..self }
    }

    pub(crate) async fn send<T: DeserializeOwned>(self) -> Result<T> {
        Ok(self.send_for_attachments().await?.0)
    }

    pub(crate) async fn send_for_attachments<T: DeserializeOwned>(self) -> Result<(T, Attachments)> {
        let began = Instant::now();
        let reply = Box::pin(self.exchange())
            .await
            .and_then(|row| self.read(&row).map_err(|error| self.store.corrupt(self.operation, error)));
        counted(self.operation, began, reply)
    }

    fn read<T: DeserializeOwned>(&self, row: &Row) -> Result<(T, Attachments), Box<dyn std::error::Error>> {
        if let (Some(queue), true) = (self.queue, row.try_get("has_work")?) {
            self.store.notifications.announce_locally(queue);
        }
        let body = json::decode(row.try_get::<_, Option<&str>>("body")?.unwrap_or("null"))?;
        let attachments: Option<Vec<_>> = row.try_get("attachments")?;
        Ok((body, Attachments(attachments.unwrap_or_default().into_iter())))
    }

    async fn exchange(&self) -> Result<Row> {
        let (operation, store) = (self.operation, &self.store.location.address);
        let mut connection = self.connect().await?;
        let after = self.store.target.options.response_timeout;
        connection.awaits_reply = true;
        let reply = timeout(after, self.run_or_install(&connection.client)).await;
        connection.awaits_reply = false;
        let error = match reply {
            Ok(Ok(row)) => return Ok(row),
            Ok(Err(error)) if errors::is_in_doubt(&error) => {
                StoreError::Unreachable { operation, store: store.clone(), detail: errors::detail(&error), sent: true }
            }
            // After a failover, only a new connection finds the primary.
            Ok(Err(error)) if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => {
                errors::convert(&error, operation, store)
            }
            Ok(Err(error)) => return Err(errors::convert(&error, operation, store)),
            Err(_) => StoreError::Timeout { operation, store: store.clone(), after },
        };
        drop(Object::take(connection));
        Err(error)
    }

    async fn connect(&self) -> Result<Object<Connector>> {
        let PostgresStore { target, pool, location, .. } = self.store;
        let limit = target.time_to_connect().saturating_add(target.options.response_timeout);
        let detail = match timeout(limit, pool.get()).await {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(PoolError::Backend(ConnectError::Driver(error)))) => {
                return Err(errors::convert(&error, self.operation, &location.address));
            }
            Ok(Err(PoolError::Backend(error))) => error.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no connection within {}", humantime::format_duration(limit)),
        };
        Err(StoreError::Unreachable { operation: self.operation, store: location.address.clone(), detail, sent: false })
    }

    async fn run_or_install(&self, client: &Client) -> Result<Row, Error> {
        let is_missing = |error: &Error| {
            error.as_db_error().is_some_and(|error| {
                matches!(*error.code(), SqlState::INVALID_SCHEMA_NAME | SqlState::UNDEFINED_FUNCTION)
                    && error.where_().is_none()
            })
        };
        match self.run(client).await {
            Err(error) if is_missing(&error) => {
                // This fails if another process does the same, and the call then succeeds.
                let installed = client.batch_execute(&schema::script(&self.store.target.quoted_schema())).await;
                self.run(client).await.map_err(|error| installed.err().filter(|_| is_missing(&error)).unwrap_or(error))
            }
            result => result,
        }
    }

    /// The statement is unnamed and has its types, so it takes one round trip and leaves no state in the session.
    async fn run(&self, client: &Client) -> Result<Row, Error> {
        let target = &self.store.target;
        let test_time =
            matches!(target.options.clock, Clock::Manual(_)).then(|| target.options.clock.now().as_millis());
        let options = object! {
            "event_log_size": bigint(target.options.event_log_size),
            // The server gives up first, so that the caller knows that nothing was changed.
            "lock_timeout_ms": millis(target.options.response_timeout / 4 * 3).clamp(1, i32::MAX.into()),
            "test_time": test_time,
        };
        target.options.round_trips.fetch_add(1, Ordering::Relaxed);
        let sql = format!("CALL {}($1, $2, $3, $4, $5, NULL, NULL, NULL)", target.qualify("run"));
        client
            .query_typed_one(
                &sql,
                &[
                    (&self.operation, Type::TEXT),
                    (&self.queue.map(QueueName::as_str), Type::TEXT),
                    (&self.request, Type::TEXT),
                    (&self.attachments, Type::BYTEA_ARRAY),
                    (&options.to_string(), Type::TEXT),
                ],
            )
            .await
    }
}

/// Sends items in batches of one queue and up to [`BATCH`] items. Returns the outcomes in the order of the items.
pub(crate) async fn in_batches<'a, I, T, F: Future<Output = Result<Vec<T>>>>(
    items: &'a [I],
    queue_of: impl Fn(&'a I) -> &'a QueueName,
    send: impl Fn(&'a QueueName, Vec<&'a I>) -> F,
) -> Result<Vec<T>> {
    let mut by_queue = BTreeMap::<_, Vec<_>>::new();
    for (index, item) in items.iter().enumerate() {
        by_queue.entry(queue_of(item)).or_default().push(index);
    }
    let mut outcomes = Vec::with_capacity(items.len());
    for (queue, indexes) in by_queue {
        for batch in indexes.chunks(BATCH) {
            match send(queue, batch.iter().map(|&index| &items[index]).collect()).await {
                Ok(more) => outcomes.extend(batch.iter().copied().zip(more)),
                Err(error) if outcomes.is_empty() => return Err(error),
                Err(error) => return Err(partially_applied(error)),
            }
        }
    }
    outcomes.sort_by_key(|&(index, _)| index);
    Ok(outcomes.into_iter().map(|(_, outcome)| outcome).collect())
}

/// Converts the error of a call that has followed a successful one.
pub(crate) fn partially_applied(error: StoreError) -> StoreError {
    if error.may_be_applied() { error } else { StoreError::PartiallyApplied(Box::new(error)) }
}
