//! Runs a relay's statements on the outbox. [`Statements`] has their SQL, and defines their parameters and results.
//!
//! A row stays in the table after a relay has sent it, whether the store has accepted it or not. It is sent again when
//! it is due, as `relay.rs` explains.
//!
//! The `token` column is the row's random id, which is also the key of its receipt in the store.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::codec::json;
use dtq_core::store::BATCH;
use dtq_core::store::outbox_sql::{Dialect, Statements};
use dtq_core::types::{Backlog, DatabaseError, QueueName, cut};
use serde::Deserialize;
use serde_json::json;

use crate::database::drivers::{Database, DatabaseFuture};

/// The bytes that a row may have in addition to the largest payload.
const MAX_OVERHEAD: usize = 64 << 10;

/// A batch ends with the row that reaches this size in bytes.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// The maximum length of the `error` column in bytes.
const MAX_ERROR_LEN: usize = 1000;

/// The parameter of a statement that needs no input.
const NO_INPUT: &str = "null";
/// The number of inbox keys that one statement deletes.
const EXPIRY_BATCH: usize = 1000;

/// The tables of dtq in one database of the application.
#[derive(Clone)]
pub(crate) struct Outbox {
    database: Arc<dyn Database<()>>,
}

/// A database without its marker type.
struct Unmarked<D, M>(D, PhantomData<fn(M)>);

impl<D: Database<M>, M: 'static> Database<()> for Unmarked<D, M> {
    fn dialect(&self) -> Dialect {
        self.0.dialect()
    }

    fn query(&self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
        self.0.query(sql, parameter)
    }
}

/// What a read says about a row, apart from its content.
#[derive(Debug, Clone)]
pub(super) struct RowState {
    pub(super) token: String,
    /// The order of the inserts.
    pub(super) seq: i64,
    /// The time from its insert to this read, by the database's clock.
    pub(super) age: Duration,
    /// Why it could not be applied the last time.
    pub(super) error: Option<String>,
}

/// The columns of a row that the application writes.
#[derive(Debug, Clone)]
pub(super) struct Content {
    pub(super) name: String,
    pub(super) payload: String,
    pub(super) options: String,
}

/// A row that is due.
pub(super) struct DueRow {
    pub(super) state: RowState,
    /// The queue's name, which may be invalid.
    pub(super) queue: String,
    /// The error says why it cannot be read.
    pub(super) content: Result<Content, String>,
}

/// The first due rows.
pub(super) struct Batch {
    pub(super) rows: Vec<DueRow>,
    /// True if more rows may be due.
    pub(super) is_full: bool,
}

/// The store to which an outbox belongs.
#[derive(Deserialize)]
pub(super) struct Owner {
    /// See [`OutboxStore::identity`](dtq_core::store::OutboxStore::identity).
    pub(super) store: String,
    pub(super) location: String,
}

/// A line of [`Statements::read_due`], which is a JSON array of these fields. Times are in seconds.
#[derive(Deserialize)]
struct Line {
    token: String,
    seq: i64,
    age: f64,
    error: Option<String>,
    queue: String,
    /// Missing if the row is too large to be loaded.
    #[serde(default)]
    name: Option<String>,
    #[serde(default)]
    payload: String,
    #[serde(default)]
    options: String,
}

/// The new state of a row that was sent.
pub(super) struct Postponement {
    /// The time until it is sent again.
    pub(super) delay: Duration,
    /// `None` if the store has accepted it.
    pub(super) error: Option<String>,
}

impl Outbox {
    pub(crate) fn new<M: 'static>(database: impl Database<M>) -> Self {
        Self { database: Arc::new(Unmarked(database, PhantomData)) }
    }

    pub(super) fn dialect(&self) -> Dialect {
        self.database.dialect()
    }

    async fn query(
        &self,
        statement: fn(&Statements) -> &'static str,
        parameter: String,
    ) -> Result<Vec<String>, DatabaseError> {
        let sql = statement(self.dialect().statements());
        self.database.query(sql, parameter).await.map_err(DatabaseError::new)
    }

    /// Returns the first due rows, except for those of some queues. It does not load rows that far exceed `max_payload`
    /// bytes.
    pub(super) async fn read_due(&self, omitted: &[&QueueName], max_payload: usize) -> Result<Batch, DatabaseError> {
        let row_size = max_payload.saturating_add(MAX_OVERHEAD);
        let parameter = json!({ "queues": omitted, "row_size": row_size, "batch_size": MAX_BATCH_BYTES });
        read_batch(&self.query(|sql| sql.read_due, parameter.to_string()).await?, max_payload)
    }

    pub(super) async fn owner(&self) -> Result<Option<Owner>, DatabaseError> {
        let lines = self.query(|sql| sql.read_owner, NO_INPUT.into()).await?;
        lines.first().map(|line| serde_json::from_str(line).map_err(unexpected)).transpose()
    }

    /// Gives the outbox an owner unless it has one, and returns its owner.
    pub(super) async fn get_or_insert_owner(&self, owner: &Owner) -> Result<Owner, DatabaseError> {
        self.query(|sql| sql.insert_owner, json(&[&owner.store, &owner.location])).await?;
        self.owner().await?.ok_or_else(|| unexpected("dtq_outbox_owner is empty after an insert"))
    }

    /// Makes rows due later, and returns the tokens of those that were neither locked nor deleted.
    pub(super) async fn postpone(&self, rows: &BTreeMap<&str, Postponement>) -> Result<HashSet<String>, DatabaseError> {
        if rows.is_empty() {
            return Ok(HashSet::new());
        }
        let changes: BTreeMap<_, _> =
            rows.iter().map(|(token, Postponement { delay, error })| (token, (delay.as_secs_f64(), error))).collect();
        self.query(|sql| sql.postpone, json(&changes)).await.map(HashSet::from_iter)
    }

    /// Deletes rows, and returns the tokens of those that this call has deleted.
    pub(super) async fn delete(&self, tokens: &[&str]) -> Result<HashSet<String>, DatabaseError> {
        if tokens.is_empty() {
            return Ok(HashSet::new());
        }
        self.query(|sql| sql.delete, json(&tokens)).await.map(HashSet::from_iter)
    }

    pub(super) async fn count(&self) -> Result<Backlog, DatabaseError> {
        let line = self.query(|sql| sql.count, NO_INPUT.into()).await?.concat();
        let line = from_hex(&line).ok_or_else(|| unexpected("the counts are not hexadecimal"))?;
        let (pending, oldest, failing, last_error) =
            serde_json::from_str(&String::from_utf8_lossy(&line)).map_err(unexpected)?;
        Ok(build!(Backlog { pending, oldest: seconds(oldest), failing, last_error }))
    }

    /// Returns true if the database confirms that no row of at least this age still waits for its first delivery.
    pub(crate) async fn has_relayed_all(&self, age: Duration) -> bool {
        self.count().await.is_ok_and(|backlog| backlog.pending == 0 || backlog.oldest < age)
    }

    /// Returns true if statements are waiting for a lock on one of the tables.
    pub(super) async fn is_locked(&self) -> Result<bool, DatabaseError> {
        Ok(!self.query(|sql| sql.find_lock_waits, NO_INPUT.into()).await?.is_empty())
    }

    /// Returns true if row-level security can hide rows from the relay.
    pub(super) async fn has_row_security(&self) -> Result<bool, DatabaseError> {
        Ok(!self.query(|sql| sql.find_row_security, NO_INPUT.into()).await?.is_empty())
    }

    /// Deletes a batch of expired inbox keys. Returns true if there may be more.
    pub(super) async fn delete_expired_keys(&self) -> Result<bool, DatabaseError> {
        Ok(self.query(|sql| sql.delete_expired_keys, EXPIRY_BATCH.to_string()).await?.len() == EXPIRY_BATCH)
    }
}

dtq_core::impl_debug!(Outbox { dialect: self.dialect(), .. });

impl RowState {
    /// Returns the text for the `error` column. It is escaped to printable ASCII, because a character that the database
    /// rejects would fail the update of the whole batch.
    pub(super) fn error_text(&self, reason: &str) -> String {
        let mut text = format!("row {}: ", self.token);
        for character in reason.chars().take(MAX_ERROR_LEN) {
            match character {
                ' '..='~' => text.push(character),
                _ => text.extend(character.escape_default()),
            }
        }
        cut(text, MAX_ERROR_LEN)
    }
}

fn read_batch(lines: &[String], max_payload: usize) -> Result<Batch, DatabaseError> {
    let lines: Option<Vec<_>> = lines.iter().map(|line| from_hex(line)).collect();
    let lines = lines.ok_or_else(|| unexpected("a row is not hexadecimal"))?;

    // `BATCH` is the statement's `LIMIT`, which an assertion beside the SQL checks.
    let is_full = lines.len() == BATCH || lines.iter().map(Vec::len).sum::<usize>() >= MAX_BATCH_BYTES;
    let rows = lines.into_iter().map(|line| read_row(&line, max_payload)).collect::<Result<_, _>>()?;
    Ok(Batch { rows, is_full })
}

fn read_row(json: &[u8], max_payload: usize) -> Result<DueRow, DatabaseError> {
    let Line { token, seq, age, error, queue, name, payload, options } =
        serde_json::from_str(&String::from_utf8_lossy(json)).map_err(unexpected)?;
    let content = match name {
        None => Err(format!(
            "it is larger than the limit of {max_payload} bytes; store large data elsewhere and pass a reference, or \
             raise ClientLimits::max_payload in the program that relays it"
        )),
        Some(_) if str::from_utf8(json).is_err() => Err("it contains text that is not UTF-8".to_owned()),
        Some(name) => Ok(Content { name, payload, options }),
    };
    let state = RowState { token, seq, age: seconds(age), error };
    Ok(DueRow { state, queue, content })
}

/// Decodes a result that contains text of the application. The statements return those in hexadecimal, because a driver
/// would reject the whole result if one row were not UTF-8.
fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let value = |digit: u8| match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        b'A'..=b'F' => Some(digit - b'A' + 10),
        _ => None,
    };
    let mut digits = digits.as_bytes();
    let mut bytes = Vec::with_capacity(digits.len() / 2);
    while let [high, low, rest @ ..] = digits {
        bytes.push((value(*high)? << 4) | value(*low)?);
        digits = rest;
    }
    if digits.is_empty() { Some(bytes) } else { None }
}

fn seconds(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or_default()
}

fn unexpected(error: impl fmt::Display) -> DatabaseError {
    DatabaseError::new(format!("unexpected statement result: {error}").into())
}
