//! On SQLite, the recording is the file after the first half of the scenario, as SQL.

use std::ops::Range;

use dtq::store::sqlite::Export;
use dtq_tests::{World, temp_dir};
use rusqlite::Connection;

use super::scenario::{HALF, STEPS, compare, time_of};
use super::{recording, save};

const FILES: [&str; 1] = ["file.sql"];

/// Runs steps, and returns what they have read.
async fn play(w: &World, steps: Range<usize>) -> String {
    let mut read = String::new();
    for step in steps {
        w.advance(time_of(step).since(w.now()));
        read += &STEPS[step].1(w).await;
    }
    read
}

async fn after_first_half() -> World {
    let w = World::sqlite().await;
    play(&w, 0..HALF).await;
    w
}

/// Returns the statements that create the file again. The first line has its version.
fn dump(w: &World) -> String {
    let file = Connection::open(w.file()).unwrap();
    file.execute("UPDATE history SET nonce = n", ()).expect("replace the random numbers");
    let select = |query: &str| -> Vec<String> {
        file.prepare(query).unwrap().query_map((), |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    };
    let pragma = |name| select(&format!("SELECT 'PRAGMA {name} = ' || {name} FROM pragma_{name}"));
    let mut statements = ["user_version", "application_id"].map(pragma).concat();
    statements.extend(select("SELECT sql FROM sqlite_schema WHERE name NOT LIKE 'sqlite%'"));
    for table in select("SELECT name FROM sqlite_schema WHERE type = 'table'") {
        let columns = select(&format!("SELECT format('quote(\"%w\")', name) FROM pragma_table_info('{table}')"));
        let values = columns.join(" || ', ' || ");
        statements.extend(select(&format!("SELECT 'INSERT INTO {table} VALUES (' || {values} || ')' FROM {table}")));
    }
    statements.join(";\n") + ";\n"
}

#[tokio::test]
async fn this_version_continues_with_the_file_of_the_previous_one() {
    let dir = temp_dir();
    let [previous] = recording(FILES, record_this_version).await;
    Connection::open(dir.path().join("dtq.db")).unwrap().execute_batch(&previous).unwrap();
    let upgraded = World::sqlite_in(dir).await;
    let own = after_first_half().await.reopened().await;
    compare(&play(&upgraded, HALF..STEPS.len()).await, &play(&own, HALF..STEPS.len()).await).unwrap();
}

#[tokio::test]
async fn postgres_continues_with_an_imported_file() {
    let (own, imported, dir) = (after_first_half().await.reopened().await, World::postgres().await, temp_dir());
    let (store, file) = (imported.store(), dir.path().join("copy.db"));
    own.store().deregister("w1").await.unwrap();
    own.tables().execute(&format!("VACUUM INTO '{}'", file.display()));
    tokio::task::spawn_blocking(move || store.schema().unwrap().import(&Export::open(&file)?, &mut drop))
        .await
        .unwrap()
        .unwrap();
    let (found, expected) = (play(&imported, HALF..STEPS.len()).await, play(&own, HALF..STEPS.len()).await);
    compare(&without_new_numbers(&found), &without_new_numbers(&expected)).unwrap();
}

/// Each store has its own numbers for leases, and for the run of the schedule.
fn without_new_numbers(text: &str) -> String {
    let new_id = format!("-{}-", time_of(HALF + 1).as_millis());
    let lines = text.lines().filter(|line| !line.contains(" token: ") && !line.contains(" grant: "));
    Vec::from_iter(lines.filter_map(|line| line.split(&new_id).next())).join("\n")
}

/// The previous version opens every file that has its version number.
#[tokio::test]
async fn the_file_differs_only_if_its_version_does() {
    let current = dump(&after_first_half().await);
    let [previous] = recording(FILES, record_this_version).await;
    if current.lines().next() == previous.lines().next() {
        compare(&current, &previous).expect("another format needs another VERSION in schema.rs");
    }
}

async fn record_this_version() -> [String; 1] {
    [dump(&after_first_half().await)]
}

#[tokio::test]
#[ignore = "records this version, at a release"]
async fn record() {
    save(FILES, record_this_version().await);
}
