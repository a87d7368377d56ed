//! Overwrites stored data, as another program would.

use dtq::types::TaskId;
use dtq::types::schedule::ScheduleId;
use dtq_tests::{Damage, SqlSession, Tables, World};
use fastrand::Rng;
use redis::Commands;
use rusqlite::OptionalExtension;

pub(super) const ROOT: &str = "dtq:{default}:";

/// The fields without which a record on Redis is incomplete. Without another field, it is a different valid record.
const REQUIRED: [&str; 6] = ["status", "entry", "name", "due", "ended", "dead"];

/// The text columns with data of a task, each with its table and the column that identifies the task.
const TEXTS: [(&str, &str, &str); 11] = [
    ("tasks", "seq", "name"),
    ("tasks", "seq", "grp"),
    ("tasks", "seq", "meta"),
    ("tasks", "seq", "on_failure"),
    ("attempts", "task", "kind"),
    ("attempts", "task", "message"),
    ("attempts", "task", "worker"),
    ("keys", "task", "key"),
    ("parents", "task", "workflow"),
    ("workflows", "task", "waits"),
    ("history", "task", "entry"),
];

const TEXTS_ON_POSTGRES: [(&str, &str, &str); 9] = [
    ("tasks", "id", "name"),
    ("tasks", "has_group AND id", "group_name"),
    ("tasks", "id", "metadata"),
    ("tasks", "id", "on_failure"),
    ("tasks", "id", "failures[1]"),
    ("keys", "id_of(owner)", "key"),
    ("parents", "task", "workflow"),
    ("workflows", "task", "waits_for"),
    ("history", "task", "entry"),
];

/// The tables of SQLite reject a value of another type, but not a number that is out of range.
const NUMBERS: [&str; 5] = ["attempt", "max_attempts", "priority", "requeues", "earlier"];

fn redis(w: &World) -> Option<redis::Connection> {
    w.is_redis().then(|| w.server().connection().unwrap())
}

pub(super) fn place(id: &TaskId) -> String {
    format!("{}-{}-{}", id.priority().level(), id.time(), id.number())
}

/// Postgres may reject a value for its type or for a constraint.
fn update_unless_rejected(session: &SqlSession, update: &str) {
    if let Err(error) = session.try_run(update) {
        assert!(matches!(&error.code().unwrap().code()[..2], "22" | "23"), "{error:?}");
    }
}

/// Changes a text column of the rows that match a condition, unless it is NULL.
fn change_column(tables: &Tables, table: &str, column: &str, rows: &str, change: impl FnOnce(&[u8]) -> Vec<u8>) {
    let conn = match tables {
        Tables::Sqlite(conn) => conn,
        Tables::Postgres(session) => {
            let texts = session.run(&format!("SELECT {column} FROM {table} WHERE {rows} AND {column} IS NOT NULL"));
            let Some(text) = texts.first() else { return };
            // Postgres accepts only UTF-8.
            let text = String::from_utf8_lossy(&change(text.as_bytes())).replace('\'', "''");
            return update_unless_rejected(session, &format!("UPDATE {table} SET {column} = '{text}' WHERE {rows}"));
        }
    };
    let select = format!("SELECT CAST({column} AS BLOB) FROM {table} WHERE {rows} AND {column} IS NOT NULL");
    if let Some(text) = conn.query_row(&select, (), |row| row.get::<_, Vec<u8>>(0)).optional().unwrap() {
        let update = format!("UPDATE OR IGNORE {table} SET {column} = CAST(?1 AS TEXT) WHERE {rows}");
        conn.execute(&update, [change(&text)]).unwrap();
    }
}

/// Changes the record of a task, in whichever key it is.
fn change_record(redis: &mut redis::Connection, id: &TaskId, change: impl FnOnce(&[u8]) -> Vec<u8>) {
    let place = place(id);
    for hash in [format!("{ROOT}tasks"), format!("{ROOT}done:{}", id.time() / 100)] {
        if let Some(text) = redis.hget::<_, _, Option<Vec<u8>>>(&hash, &place).unwrap() {
            return redis.hset(&hash, &place, change(&text)).unwrap();
        }
    }
    let key = format!("{ROOT}done:{place}");
    let text: Option<Vec<u8>> = redis.get(&key).unwrap();
    redis.set::<_, _, ()>(&key, change(&text.expect("the task has a record"))).unwrap();
}

/// Damages one line of a text. Invalid UTF-8 replaces all of it, and a truncated text also loses the later lines.
fn damage_line(text: &[u8], line: usize, damage: Damage, required: &[&str], rng: &mut Rng) -> Vec<u8> {
    let mut lines: Vec<_> = text.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
    lines[line] = damage.apply(&lines[line], required, rng);
    match damage {
        Damage::InvalidUtf8 => lines.swap_remove(line),
        Damage::Truncated => lines[..=line].join(&b'\n'),
        _ => lines.join(&b'\n'),
    }
}

/// Damages the record of a task on Redis, or about half of its columns otherwise.
pub(super) fn task(w: &World, id: &TaskId, damage: Damage, rng: &mut Rng) {
    if let Some(mut redis) = redis(w) {
        return change_record(&mut redis, id, |text| damage_line(text, 0, damage, &REQUIRED, rng));
    }
    let conn = w.tables();
    for (table, task, column) in if w.is_postgres() { &TEXTS_ON_POSTGRES[..] } else { &TEXTS } {
        if rng.bool() {
            change_column(&conn, table, column, &format!("{task} = {}", id.number()), |text| {
                damage.apply(text, &[], rng)
            });
        }
    }
    if damage == Damage::WrongType {
        let column = NUMBERS[rng.usize(..NUMBERS.len())];
        let number = if rng.bool() { -1 } else { i64::MAX };
        if let Tables::Postgres(session) = &conn {
            let column = column.replace("earlier", "earlier_attempts");
            update_unless_rejected(
                session,
                &format!("UPDATE tasks SET {column} = {number} WHERE id = {}", id.number()),
            );
        } else {
            conn.execute(&format!("UPDATE tasks SET {column} = {number} WHERE seq = {}", id.number()));
        }
    }
    if w.is_postgres() {
        // A task whose name or group was changed gets its turn after `store migrate`.
        conn.execute("SELECT repair()");
    }
}

/// Replaces the record of a task on Redis, or its name on SQLite, with bytes that are not UTF-8.
pub(super) fn make_unreadable(w: &World, id: &TaskId) {
    let invalid = |_: &[u8]| b"\xff\xfe".to_vec();
    match redis(w) {
        Some(mut redis) => change_record(&mut redis, id, invalid),
        None => change_column(&w.tables(), "tasks", "name", &format!("seq = {}", id.number()), invalid),
    }
}

/// Damages the state or the definition of a schedule.
pub(super) fn schedule(w: &World, id: &ScheduleId, damage: Damage, rng: &mut Rng) {
    let Some(mut redis) = redis(w) else {
        let rows = format!("name = '{}'", id.name());
        return change_column(&w.tables(), "schedules", "spec", &rows, |text| damage.apply(text, &[], rng));
    };
    let hash = format!("{ROOT}schedules");
    let text: Vec<u8> = redis.hget(&hash, id.name()).unwrap();
    let line = usize::from(rng.u8(..4) == 0);
    redis.hset::<_, _, _, ()>(&hash, id.name(), damage_line(&text, line, damage, &[], rng)).unwrap();
}

/// Appends a byte to the arguments of a schedule.
pub(super) fn schedule_payload(w: &World, id: &ScheduleId) {
    let Some(mut redis) = redis(w) else {
        let bytes = if w.schema().is_some() { "bytea" } else { "BLOB" };
        let sql = format!(
            "UPDATE schedules SET payload = CAST(payload || '!' AS {bytes}) WHERE name = '{}' RETURNING 1",
            id.name()
        );
        return assert_eq!(w.tables().numbers(&sql), [1]);
    };
    let hash = format!("{ROOT}schedules");
    let text: String = redis.hget(&hash, id.name()).unwrap();
    redis.hset::<_, _, _, ()>(&hash, id.name(), text + "!").unwrap();
}

/// Damages one of the first three entries of a history.
pub(super) fn history(w: &World, id: &TaskId, damage: Damage, rng: &mut Rng) {
    let position = rng.isize(0..3);
    let Some(mut redis) = redis(w) else {
        let column = if w.is_postgres() { "position - 1" } else { "n" };
        let rows = format!("task = {} AND {column} = {position}", id.number());
        return change_column(&w.tables(), "history", "entry", &rows, |text| damage.apply(text, &[], rng));
    };
    let list = format!("{ROOT}history:{}", place(id));
    let text: Vec<u8> = redis.lindex(&list, position).unwrap();
    let (time, entry) = text.split_at(text.iter().position(|byte| *byte == b' ').unwrap() + 1);
    let time = if damage == Damage::InvalidUtf8 { &[] } else { time };
    redis.lset::<_, _, ()>(&list, position, [time, &damage.apply(entry, &[], rng)].concat()).unwrap();
}
