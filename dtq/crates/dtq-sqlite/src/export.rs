//! Reads a file for its import into Postgres, with the queries in export.sql.
//!
//! The label of a column is `NAME` or `OBJECT.FIELD`. A suffix such as `:rate` selects a conversion, see [`convert`].

use std::path::Path;

use dtq_core::internal::ids::unique_id;
use dtq_core::store::{ImportSource, Result, RowSink, SourceSummary};
use dtq_core::types::{Status, Timestamp, stored_secrets};
use rusqlite::types::{FromSql, ValueRef};
use rusqlite::{Connection, ErrorCode, OpenFlags, Row, Statement};
use serde_json::{Value, json};

use crate::errors::{JobError, JobResult, to_open_error, unusable};
use crate::event_log;
use crate::limit_format::read_rate;
use crate::operations::task_keys::{Kind, MERGED, UNTIL_PERIOD_ENDS};
use crate::schema::{self, VERSION};
use crate::task_format::{
    BEGUN, CANCELLED, NO_WORKER, PARKED, RESUMED, SEQUENCE_BITS, TaskFlags, queue_name, status_code, status_of,
};
use crate::transaction::queue_row::FIRST_SEQUENCE;

/// A batch ends at this number of rows, or once its values have this size.
const BATCH_ROWS: usize = 1000;
const BATCH_BYTES: usize = 4 << 20;

/// A file that no other process can open while this exists. It stays unchanged unless it is retired.
#[derive(Debug)]
pub struct Export {
    name: String,
    conn: Connection,
    was_imported: bool,
}

impl Export {
    /// Opens and locks a file.
    ///
    /// # Errors
    /// Returns `Unusable` if it is missing, in use, or has a format that cannot be migrated.
    pub fn open(file: &Path) -> Result<Self> {
        let name = file.to_string_lossy().into_owned();
        if !file.exists() {
            return Err(unusable(&name, "there is no such file".into()));
        }
        match lock(file) {
            Ok((conn, version)) => Ok(Self { name, conn, was_imported: version < 0 }),
            Err(JobError::Sqlite(error)) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => {
                Err(unusable(
                    &name,
                    "another process has it open; stop all workers, producers and dashboards that use it".into(),
                ))
            }
            Err(error) => Err(to_open_error(&error, &name)),
        }
    }

    fn checked<T>(&self, result: Result<T, impl Into<JobError>>) -> Result<T> {
        result.map_err(|error| error.into().to_error("import", &self.name))
    }

    fn prepare(&self, sql: &str) -> Result<Statement<'_>> {
        let mut statement = self.checked(self.conn.prepare(sql))?;
        for index in 1..=statement.parameter_count() {
            let value = self.checked(parameter(statement.parameter_name(index).unwrap_or_default()))?;
            self.checked(statement.raw_bind_parameter(index, value))?;
        }
        Ok(statement)
    }

    fn value<T: FromSql>(&self, sql: &str) -> Result<T> {
        let mut statement = self.prepare(sql)?;
        let value = statement.raw_query().mapped(|row| row.get(0)).next();
        self.checked(value.unwrap_or(Err(rusqlite::Error::QueryReturnedNoRows)))
    }

    fn copy(
        &self,
        table: &'static str,
        sql: &str,
        read: fn(&Row<'_>) -> JobResult<Vec<Value>>,
        sink: &mut RowSink<'_>,
    ) -> Result<()> {
        let mut statement = self.prepare(sql)?;
        let columns = statement.column_count();
        let mut rows = statement.raw_query();
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(row) = self.checked(rows.next())? {
            batch.extend(self.checked(read(row))?);
            bytes +=
                (0..columns).filter_map(|column| Some(row.get_ref(column).ok()?.as_bytes().ok()?.len())).sum::<usize>();
            if batch.len() >= BATCH_ROWS || bytes >= BATCH_BYTES {
                sink(table, std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        if batch.is_empty() { Ok(()) } else { sink(table, batch) }
    }
}

impl ImportSource for Export {
    fn summary(&self) -> Result<SourceSummary> {
        let sql = "INSERT INTO identity (id) SELECT ?1 WHERE NOT EXISTS (SELECT 1 FROM identity)";
        self.checked(self.conn.execute(sql, [unique_id().simple().to_string()]))?;
        let mut rows: i64 =
            self.value("SELECT coalesce(sum(iif(queue = 0, 1, length(batch) / :EVENT_SIZE)), 0) FROM events")?;
        for (_, sql) in queries() {
            rows += self.value::<i64>(&format!("SELECT count(*) FROM ({sql})"))?;
        }
        Ok(SourceSummary {
            identity: self.value("SELECT id FROM identity")?,
            imported_into: if self.was_imported { Some(self.value("SELECT target FROM imported")?) } else { None },
            rows: rows.unsigned_abs(),
            last_number: self.value(
                "SELECT coalesce(max(seq), 1) FROM (
                     SELECT seq FROM sqlite_sequence WHERE name = 'tasks'
                     UNION ALL SELECT sequence - :FIRST_SEQUENCE FROM queue_states
                     UNION ALL SELECT max(seq) FROM steps UNION ALL SELECT max(seq) FROM versions)",
            )?,
        })
    }

    fn read(&self, sink: &mut RowSink<'_>) -> Result<()> {
        for (table, sql) in queries() {
            self.copy(table, sql, |row| Ok(vec![read_labelled(row)?]), sink)?;
        }
        let events = "SELECT queue, name, at, batch FROM events LEFT JOIN queues ON id = queue ORDER BY seq";
        self.copy("changes", events, read_events, sink)
    }

    fn retire(&self, target: &str) -> Result<()> {
        self.checked(self.conn.execute("CREATE TABLE IF NOT EXISTS imported AS SELECT ?1 AS target", [target]))?;
        self.checked(self.conn.execute_batch(&format!("PRAGMA user_version = -{VERSION}; COMMIT")))
    }
}

/// Begins the transaction that only `retire` commits, and migrates the file in it. Returns its `user_version` too.
fn lock(file: &Path) -> JobResult<(Connection, i64)> {
    let conn = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    schema::lock_out_others(&conn)?;
    let Some(version) = schema::stored_version(&conn)? else {
        return Err(JobError::Unusable("the file is empty; if it is a copy, copy its `-wal` file too".into()));
    };
    schema::migrate(&conn, version.abs())?;
    Ok((conn, version))
}

/// Returns each table with its query.
fn queries() -> impl Iterator<Item = (&'static str, &'static str)> {
    let parts = include_str!("export.sql").split("-- name: ").skip(1);
    parts.filter_map(|part| part.trim_end().trim_end_matches(';').split_once(char::is_whitespace))
}

/// Returns the value of a parameter, which names a constant, a flag or a status.
fn parameter(name: &str) -> JobResult<i64> {
    let bare_name = name.trim_start_matches(':');
    if let Some(flag) = TaskFlags::from_name(bare_name) {
        return Ok(flag.bits());
    }
    if let Some(status) = Status::ALL.into_iter().find(|status| status.as_str() == bare_name) {
        return Ok(status_code(status));
    }
    Ok(match bare_name {
        "NEVER" => Timestamp::NEVER.as_millis(),
        "IDEMPOTENCY" => Kind::Idempotency as i64,
        "EVENT_SIZE" => event_log::ENTRY as i64,
        "MERGED" => MERGED,
        "UNTIL_PERIOD_ENDS" => UNTIL_PERIOD_ENDS,
        "NO_WORKER" => NO_WORKER,
        "PARKED" => PARKED,
        "CANCELLED" => CANCELLED,
        "RESUMED" => RESUMED,
        "SEQUENCE_BITS" => SEQUENCE_BITS.into(),
        "BEGUN" => BEGUN,
        "FIRST_SEQUENCE" => FIRST_SEQUENCE,
        _ => return Err(JobError::Data(format!("the export has the unknown parameter {name}"))),
    })
}

fn read_labelled(row: &Row<'_>) -> JobResult<Value> {
    let mut columns = serde_json::Map::new();
    for index in 0..row.as_ref().column_count() {
        let label = row.as_ref().column_name(index)?;
        let (name, conversion) = label.split_once(':').unwrap_or((label, ""));
        let stored = row.get_ref(index)?;
        let Some((name, field)) = name.split_once('.') else {
            columns.insert(name.to_owned(), convert(stored, conversion)?);
            continue;
        };
        let object = columns.entry(name).or_insert_with(|| json!({}));
        if stored != ValueRef::Null {
            object[field] = convert(stored, conversion)?;
        }
    }
    Ok(columns.into())
}

/// Converts a column to JSON. `conversion` is the suffix of its label; a blob without one is written in hexadecimal.
/// Invalid UTF-8 is replaced, because Postgres rejects it.
fn convert(stored: ValueRef<'_>, conversion: &str) -> JobResult<Value> {
    let text = String::from_utf8_lossy;
    Ok(match (stored, conversion) {
        (ValueRef::Null, _) => Value::Null,
        (ValueRef::Integer(code), "status") => status_of(code)?.as_str().into(),
        (ValueRef::Integer(number), _) => number.into(),
        (ValueRef::Real(number), _) => number.into(),
        (ValueRef::Text(json), "json") => serde_json::from_str(&text(json)).unwrap_or_default(),
        // Any other text lifts the limit.
        (ValueRef::Text(rate), "rate") => read_rate(&text(rate)).map_or(json!(-1), |rate| json!(rate.parts())),
        (ValueRef::Text(bytes), _) => text(bytes).into(),
        (ValueRef::Blob(payload), "secrets") => stored_secrets::any(payload).into(),
        (ValueRef::Blob(bytes), _) => {
            let digits = bytes
                .iter()
                .flat_map(|byte| [byte >> 4, byte & 15])
                .filter_map(|digit| char::from_digit(digit.into(), 16));
            String::from_iter(digits).into()
        }
    })
}

fn read_events(row: &Row<'_>) -> JobResult<Vec<Value>> {
    let log: i64 = row.get("queue")?;
    let at: i64 = row.get("at")?;
    let batch: Vec<u8> = row.get("batch")?;
    let mut events = Vec::new();
    match row.get::<_, Option<String>>("name")? {
        Some(queue) => event_log::decode(&batch, Timestamp::from_millis(at), &queue_name(&queue)?, &mut events)?,
        None => events.push(event_log::decode_worker(&batch, Timestamp::from_millis(at))?),
    }
    let changes = events.into_iter().map(|event| {
        let kind = event.kind.as_str().trim_start_matches("TASK_").to_lowercase();
        let subject = event.task.map_or(json!(event.worker), |task| json!(task));
        json!({ "queue": log, "at": at, "event": kind, "subjects": [subject], "attempts": [event.attempt] })
    });
    Ok(changes.collect())
}
