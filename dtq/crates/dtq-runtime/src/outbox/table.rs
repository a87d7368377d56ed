//! Runs a relay's statements on the outbox. [`Statements`] has their SQL, and defines their parameters and results.
//!
//! A row is *new* until a relay has sent it. It is then *accepted* if the store has applied it, and *failing*
//! otherwise. Both are sent again when they are due, as `relay.rs` explains.
//!
//! A row's *token* is its random primary key, which also names its receipt in the store. Rows with the same *order key*
//! must not overtake each other (`order.rs`). The table has that key only for failing rows.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::codec::json;
use dtq_core::store::BATCH;
use dtq_core::store::outbox_sql::{Dialect, Statements};
use dtq_core::types::{Backlog, DatabaseError, QueueName, RowPosition, Timestamp, cut};
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use super::clocks::Reading;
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
pub struct Outbox {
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
    /// True if any row of the table had an order key at this read. Only then is [`Outbox::first_failing`] worth
    /// calling.
    pub(super) outbox_has_order_keys: bool,
    /// The time from its insert to this read, by the database's clock.
    pub(super) age: Duration,
    /// The database's time during this read. `None` in a `TestApp`, whose clock stands still.
    pub(super) database_time: Option<Reading>,
    /// Why it could not be applied the last time.
    pub(super) error: Option<String>,
}

/// The columns of a row that the application writes.
#[derive(Debug, Clone)]
pub(super) struct Content {
    /// The name of the task or the signal.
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

/// The rows that a read leaves out.
#[derive(Default)]
pub(super) struct Omit<'a> {
    pub(super) queues: Vec<&'a QueueName>,
    pub(super) tokens: Vec<&'a str>,
}

/// The first due rows.
pub(super) struct Batch {
    pub(super) rows: Vec<DueRow>,
    /// True if more rows may be due.
    pub(super) is_full: bool,
}

/// A line of [`Statements::first_failing`], which is a JSON array of these fields.
#[derive(Deserialize)]
pub(super) struct FailingRow {
    pub(super) order_key: String,
    pub(super) seq: i64,
    pub(super) token: String,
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
    /// 0 or 1, because SQLite has no booleans.
    outbox_has_order_keys: u8,
    age: f64,
    now: f64,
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

/// The new state of a row that was sent, and when it is due again.
pub(super) enum Postponement {
    /// The store has applied it. It is sent again after `delay`, to confirm that no failover has lost it.
    Accepted { delay: Duration },
    /// It is retried at the next multiple of `interval` on the database's clock. So failing rows are due together, and
    /// keep their order.
    Failing { interval: Duration, error: String, order_key: Option<String> },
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

    /// Returns the first due rows, except for the omitted ones. It does not load rows that far exceed `max_payload` bytes.
    pub(super) async fn read_due(&self, omit: &Omit<'_>, max_payload: usize) -> Result<Batch, DatabaseError> {
        let sent_at = Instant::now();
        // The statement takes this set as a JSON object: `{"token": null}`.
        let tokens: BTreeMap<_, _> = omit.tokens.iter().map(|token| (token, ())).collect();
        let row_size = max_payload.saturating_add(MAX_OVERHEAD);
        let parameter =
            json!({ "queues": omit.queues, "tokens": tokens, "row_size": row_size, "batch_size": MAX_BATCH_BYTES });
        read_batch(&self.query(|sql| sql.read_due, parameter.to_string()).await?, max_payload, sent_at)
    }

    /// Returns the next rows after a sequence number that the store has not accepted, whether they are due or not.
    pub(super) async fn read_pending(&self, after: i64, max_payload: usize) -> Result<Vec<DueRow>, DatabaseError> {
        let parameter = json!({ "after": after, "row_size": max_payload.saturating_add(MAX_OVERHEAD) });
        Ok(read_batch(&self.query(|sql| sql.read_pending, parameter.to_string()).await?, max_payload, Instant::now())?
            .rows)
    }

    /// Returns the first failing row with each order key, leaving out the rows whose tokens are in `ignored`.
    pub(super) async fn first_failing(
        &self,
        keys: &BTreeSet<&str>,
        ignored: &[&str],
    ) -> Result<Vec<FailingRow>, DatabaseError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let lines = self.query(|sql| sql.first_failing, json!({ "keys": keys, "tokens": ignored }).to_string()).await?;
        lines.iter().map(|line| serde_json::from_str(line).map_err(unexpected)).collect()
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
        let columns = |postponement: &Postponement| match postponement {
            Postponement::Accepted { delay } => json!([delay.as_secs_f64(), null]),
            Postponement::Failing { interval, error, order_key } => json!([interval.as_secs_f64(), error, order_key]),
        };
        let changes: BTreeMap<_, _> = rows.iter().map(|(token, postponement)| (token, columns(postponement))).collect();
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

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox").field("dialect", &self.dialect()).finish_non_exhaustive()
    }
}

impl RowState {
    /// Returns the row's sequence number and the time of its insert, converted from the database's clock to the
    /// store's. `store_time` must have been read after the row.
    pub(super) fn position(&self, store_time: Reading) -> RowPosition {
        let read_at = match self.database_time {
            Some(database_time) => database_time.on_clock_of(store_time),
            None => store_time.time,
        };
        // The database reports floating-point seconds, so 5 ms may arrive as 4.9999 ms, which would be truncated to 4.
        let float_tolerance = Duration::from_micros(100);
        let inserted_at = read_at.saturating_sub(self.age) + float_tolerance;
        RowPosition {
            seq: self.seq,
            inserted_at: Timestamp::from_millis(inserted_at.as_millis().try_into().unwrap_or(0)),
        }
    }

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

fn read_batch(lines: &[String], max_payload: usize, sent_at: Instant) -> Result<Batch, DatabaseError> {
    let received_at = Instant::now();
    let lines: Option<Vec<_>> = lines.iter().map(|line| from_hex(line)).collect();
    let lines = lines.ok_or_else(|| unexpected("a row is not hexadecimal"))?;

    // `BATCH` is the statement's `LIMIT`, which an assertion beside the SQL checks.
    let is_full = lines.len() == BATCH || lines.iter().map(Vec::len).sum::<usize>() >= MAX_BATCH_BYTES;
    let rows =
        lines.into_iter().map(|line| read_row(&line, max_payload, sent_at, received_at)).collect::<Result<_, _>>()?;
    Ok(Batch { rows, is_full })
}

fn read_row(json: &[u8], max_payload: usize, sent_at: Instant, received_at: Instant) -> Result<DueRow, DatabaseError> {
    let Line { token, seq, outbox_has_order_keys, age, now, error, queue, name, payload, options } =
        serde_json::from_str(&String::from_utf8_lossy(json)).map_err(unexpected)?;
    let content = match name {
        None => Err(format!(
            "it is larger than the limit of {max_payload} bytes; store large data elsewhere and pass a reference, or raise \
             ClientLimits::max_payload in the program that relays it"
        )),
        Some(_) if str::from_utf8(json).is_err() => Err("it contains text that is not UTF-8".to_owned()),
        Some(name) => Ok(Content { name, payload, options }),
    };
    let state = RowState {
        token,
        seq,
        outbox_has_order_keys: outbox_has_order_keys > 0,
        age: seconds(age),
        database_time: Some(Reading { time: seconds(now), sent_at, received_at }),
        error,
    };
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
