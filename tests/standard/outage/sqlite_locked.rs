//! Programs that start while another process has locked a SQLite file.

use std::path::Path;
use std::time::Duration;

use dtq_tests::{ProcessOutput, Program, ProgramFixture, TIMEOUT, World, eventually, lasting, run, task, temp_dir};
use rusqlite::Connection;

/// Holds the write lock of a file until it is dropped. Creates an empty file when there is none.
async fn lock(file: &Path) -> Connection {
    let conn = Connection::open(file).unwrap();
    eventually("the lock is free", || async { conn.execute_batch("BEGIN IMMEDIATE").ok() }).await;
    conn
}

fn command(url: &str, arguments: &[&str]) -> ProcessOutput {
    run(Program::command(arguments).env("DTQ_URL", url))
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_that_read_need_no_write_lock() {
    let w = World::sqlite().await;
    let fixture = ProgramFixture::new(&w);
    let id = fixture.send::<u64>(task("quick").build()).await.id().to_string();
    let _lock = lock(&w.file()).await;
    for arguments in [&["queue", "list"][..], &["status"], &["list"], &["get", &id], &["workers"]] {
        let ended = command(&fixture.url, arguments);
        assert_eq!(ended.code, Some(0), "{arguments:?}: {ended:?}");
    }
}

/// The outage begins before the worker starts, and the log lines are the usual ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_waits_for_the_lock_and_says_so_once() {
    let w = World::sqlite().await;
    let fixture = ProgramFixture::new(&w);
    let waiting = fixture.quick(1).await;
    let lock = lock(&w.file()).await;
    let _worker = assert_waits(&fixture, lock).await;
    assert_eq!(waiting.result(TIMEOUT).await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_waits_for_a_file_that_has_no_tables_yet() {
    let dir = temp_dir();
    let file = dir.path().join("new.db");
    let lock = lock(&file).await;
    assert_waits(&ProgramFixture::at(format!("sqlite:{}", file.display())), lock).await;
}

/// Starts a worker while the file is locked, releases the lock once the worker has logged the outage, and runs a task.
async fn assert_waits(fixture: &ProgramFixture, lock: Connection) -> Program {
    let program = Program::start(Program::command(&[]).env("DTQ_URL", &fixture.url));
    program.logs("store call failed", 1).await;
    drop(lock);
    program.logs("store recovered", 1).await;
    assert_eq!(fixture.quick(2).await.result(TIMEOUT).await.unwrap(), 2);
    assert_eq!(program.lines(" WARN ").len(), 1, "{}", program.log());
    program
}

/// The time limit of a command is the busy timeout, 5 s.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_writes_waits_within_its_time_limit() {
    let dir = temp_dir();
    let file = dir.path().join("new.db");
    let url = format!("sqlite:{}", file.display());
    let held = lock(&file).await;
    let ended = command(&url, &["enqueue", "quick", r#"{"n":1}"#]);
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert!(ended.err.contains("database is locked") && ended.err.contains("new.db"), "{ended:?}");
    let program = Program::start(Program::command(&["enqueue", "quick", r#"{"n":1}"#]).env("DTQ_URL", &url));
    lasting(Duration::from_millis(500)).await;
    drop(held);
    assert_eq!(program.exits().await.0, Some(0), "{}", program.log());
}
