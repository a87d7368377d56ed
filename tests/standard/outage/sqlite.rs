//! Changes to a SQLite file while a worker has it open, or opens it.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dtq::Client;
use dtq_tests::{Program, ProgramFixture, TIMEOUT, World, assert_sound, eventually, lasting, task, temp_dir};
use rusqlite::Connection;

use super::{Use, assert_works, outages, troubles, worker};

async fn lock(conn: &Connection) {
    eventually("the lock is free", || async { conn.execute_batch("BEGIN IMMEDIATE").ok() }).await;
}

/// Longer than the busy timeout, which is 5 s.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_lock_is_logged_once_and_costs_no_task() {
    let w = World::sqlite().await;
    let fixture = ProgramFixture::new(&w);
    let program = worker(&fixture, &[]).await;
    let slow = fixture.enqueue::<u32>("slow").await;
    fixture.reported("started 1").await;
    let watch = Use::of(&program);
    let other = Connection::open(w.file()).unwrap();
    lock(&other).await;
    fixture.release();
    lasting(Duration::from_millis(5500)).await;
    watch.assert_calm(1);
    let error = fixture.client.enqueue_raw(vec![task("quick").build()]).await.unwrap_err().to_string();
    assert!(error.contains("shorten its transactions") && error.contains("dtq.db"), "{error}");
    other.execute_batch("ROLLBACK").unwrap();
    assert_works(&fixture, &program).await;
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 1);
    program.logs("store recovered", 1).await;
    assert_eq!((fixture.reports().len(), outages(&program)), (1, 1), "{}", program.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn short_locks_a_long_reader_and_vacuum_are_no_trouble() {
    let w = World::sqlite().await;
    let fixture = ProgramFixture::new(&w);
    let program = worker(&fixture, &[]).await;
    let reader = Connection::open(w.file()).unwrap();
    reader.execute_batch("BEGIN; SELECT count(*) FROM tasks").unwrap();
    let other = Connection::open(w.file()).unwrap();
    other.busy_timeout(Duration::from_secs(5)).unwrap();
    for round in 0..5 {
        let naps = fixture.naps(round * 100, 100, 1).await;
        lock(&other).await;
        lasting(Duration::from_millis(100)).await;
        other.execute_batch("COMMIT; VACUUM").unwrap();
        for handle in naps {
            handle.result(TIMEOUT).await.unwrap();
        }
    }
    for n in 0..500 {
        assert_eq!(fixture.count(&format!("ran {n}")), 1, "task {n}");
    }
    assert_eq!(troubles(&program), [""; 0]);
    // The log file shrinks after the reader has ended.
    reader.execute_batch("COMMIT").unwrap();
    let log = w.file().with_file_name("dtq.db-wal");
    assert!(std::fs::metadata(log).unwrap().len() < 80 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_file_is_logged_once_and_used_again_when_it_is_back() {
    let w = World::sqlite().await;
    let fixture = ProgramFixture::new(&w);
    let program = worker(&fixture, &[]).await;
    let slow = fixture.enqueue::<u32>("slow").await;
    fixture.reported("started 1").await;
    let watch = Use::of(&program);
    let aside = w.file().with_file_name("aside.db");
    std::fs::rename(w.file(), &aside).unwrap();
    program.logs("deleted, moved or replaced while it was open", 1).await;
    let error = fixture.client.enqueue_raw(vec![task("quick").build()]).await.unwrap_err().to_string();
    assert!(error.contains("put it back, or restart this process"), "{error}");
    fixture.release();
    lasting(Duration::from_millis(1500)).await;
    watch.assert_calm(1);
    assert!(!w.file().exists(), "no new, empty file takes its place");
    std::fs::rename(&aside, w.file()).unwrap();
    assert_works(&fixture, &program).await;
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 1);
    assert_eq!(fixture.reports().len(), 1);
}

/// Starts a worker that must refuse to open this file, and report it.
async fn refused(command: &mut Command, path: &Path, words: &str) {
    let program = Program::start(command.env("DTQ_URL", format!("sqlite:{}", path.display())));
    let (code, _) = program.exits().await;
    let log = program.log();
    assert_eq!(code, Some(2), "{log}");
    assert!(log.contains(&*path.to_string_lossy()) && log.contains(words), "{log}");
}

#[tokio::test]
async fn files_that_cannot_be_used_are_refused_at_the_start() {
    let dir = temp_dir();
    refused(&mut Program::command(&[]), &dir.path().join("missing/dtq.db"), "check that its directory exists").await;
    let garbage = dir.path().join("garbage.db");
    std::fs::write(&garbage, "garbage ".repeat(1000)).unwrap();
    refused(&mut Program::command(&[]), &garbage, "choose another path").await;
}

/// SQLite can read such a file only while its write-ahead log exists, so the two cases fail in different places.
#[tokio::test]
async fn a_read_only_file_is_refused_whether_or_not_another_process_has_it_open() {
    for is_open in [false, true] {
        let dir = temp_dir();
        let file = dir.path().join("copy.db");
        let original = Connection::open(whole_file(dir.path(), 10).await).unwrap();
        original.execute("VACUUM INTO ?1", [file.to_str().unwrap()]).unwrap();
        let other = Connection::open(&file).unwrap();
        other.execute_batch("PRAGMA journal_mode = WAL; SELECT count(*) FROM tasks").unwrap();
        let _other = is_open.then_some(other);
        for (path, mode) in [(&*file, 0o444), (dir.path(), 0o555)] {
            std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        }
        refused(&mut as_unprivileged_user(), &file, "must be writable").await;
        // So that the file can be deleted.
        std::fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
    }
}

/// Runs the worker program as a user without access to the file.
fn as_unprivileged_user() -> Command {
    let root = std::fs::metadata(temp_dir()).unwrap().uid() == 0;
    let unprivileged = ["--reuid=65534", "--regid=65534", "--clear-groups", env!("CARGO_BIN_EXE_e2e_worker")];
    if root { Program::command_of("setpriv", &unprivileged) } else { Program::command(&[]) }
}

/// A file with this number of tasks and an empty log.
async fn whole_file(dir: &Path, tasks: usize) -> std::path::PathBuf {
    let path = dir.join("whole.db");
    let client = Client::connect(&format!("sqlite:{}", path.display())).unwrap();
    let quick = || task("quick").payload(r#"{"n":1}"#).build();
    client.enqueue_raw((0..tasks).map(|_| quick()).collect()).await.unwrap();
    drop(client);
    let conn = Connection::open(&path).unwrap();
    eventually("the log is written back", || async {
        let busy: i64 = conn.query_row("PRAGMA wal_checkpoint(TRUNCATE)", (), |row| row.get(0)).ok()?;
        (busy == 0).then_some(())
    })
    .await;
    path
}

#[tokio::test(flavor = "multi_thread")]
async fn an_overwritten_page_is_logged_once_and_the_worker_does_not_spin() {
    let dir = temp_dir();
    let path = whole_file(dir.path(), 2000).await;
    let mut bytes = std::fs::read(&path).unwrap();
    // The pages that a file has from the beginning stay, because small tables, such as those of queues and workers,
    // have no others.
    let other = temp_dir();
    let first_pages = std::fs::metadata(whole_file(other.path(), 1).await).unwrap().len();
    bytes[usize::try_from(first_pages).unwrap()..].fill(0xa5);
    std::fs::write(&path, bytes).unwrap();
    let fixture = ProgramFixture::at(format!("sqlite:{}", path.display()));
    let program = fixture.worker(&[]).await;
    program.logs("malformed", 1).await;
    let watch = Use::of(&program);
    lasting(Duration::from_millis(1500)).await;
    watch.assert_calm(1);
    assert_eq!(program.lines("error=claim").len(), 1, "{}", program.log());
    let error = fixture.client.enqueue_raw(vec![task("quick").build()]).await.unwrap_err().to_string();
    assert!(error.contains("malformed") && error.contains("whole.db"), "{error}");
}

/// Not every machine allows a test to mount a small disk. A limit on file sizes works everywhere.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_whose_file_cannot_grow_loses_nothing_and_continues_when_it_can() {
    let w = World::sqlite().await;
    let fixture = ProgramFixture::new(&w);
    let naps = fixture.naps(0, 200, 1).await;
    let log = std::fs::metadata(w.file().with_file_name("dtq.db-wal")).unwrap().len();
    let bound = format!("trap '' XFSZ; ulimit -f {}; exec \"$0\" --lease 1s", (log + 64 * 1024) / 512);
    let program = env!("CARGO_BIN_EXE_e2e_worker");
    let bounded = Program::start(Program::command_of("/bin/sh", &["-c", &bound, program]).env("DTQ_URL", &fixture.url));
    bounded.logs("store call failed", 1).await;
    let watch = Use::of(&bounded);
    lasting(Duration::from_secs(2)).await;
    // A smaller write may still fit. The worker then logs the end of the outage, its readiness, and the next outage.
    watch.assert_calm(3);
    let error = bounded.lines("store call failed").remove(0);
    assert!(error.contains("dtq.db") && error.contains("disk"), "{error}");
    bounded.kill();
    let _other = fixture.worker(&["--lease", "1s"]).await;
    // Tasks that the first worker could not settle were leased to it.
    for handle in naps {
        handle.result(TIMEOUT).await.unwrap();
    }
    assert_sound(&w.file());
}
