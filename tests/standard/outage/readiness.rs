//! Readiness during the outages of real stores, and the file for probes.

use std::path::PathBuf;
use std::time::Duration;

use dtq_tests::{Fault, Program, TIMEOUT, WorkerFixture, World, eventually, promptly, run, temp_dir};
use rusqlite::Connection;
use tempfile::TempDir;

use super::Site;

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_a_file_that_stays_locked_ends_readiness() {
    let w = World::sqlite().await;
    let fixture = WorkerFixture::new(&w);
    let worker = fixture.worker_with(WorkerFixture::config().ready_threshold(Duration::from_millis(200))).await;
    let mut readiness = worker.readiness();
    assert_eq!(promptly("it becomes ready", readiness.changed()).await, Some(true));
    let other = Connection::open(w.file()).unwrap();
    eventually("the lock is free", || async { other.execute_batch("BEGIN IMMEDIATE").ok() }).await;
    assert_eq!(promptly("it cannot fetch", readiness.changed()).await, Some(false));
    other.execute_batch("ROLLBACK").unwrap();
    assert_eq!(promptly("it fetches again", readiness.changed()).await, Some(true));
    worker.stop().await;
}

/// A ready file that a killed worker left.
struct File {
    _dir: TempDir,
    path: PathBuf,
}

impl File {
    fn stale() -> Self {
        let dir = temp_dir();
        let path = dir.path().join("ready");
        std::fs::write(&path, "stale").unwrap();
        Self { _dir: dir, path }
    }

    fn arguments(&self) -> [&str; 4] {
        ["--ready-threshold", "500ms", "--ready-file", self.path.to_str().unwrap()]
    }

    async fn exists(&self, wanted: bool) {
        let state = || async { (self.path.exists() == wanted).then_some(()) };
        eventually(&format!("that the file exists is {wanted}"), state).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_exists_exactly_while_the_worker_is_ready() {
    let site = Site::new().await;
    let file = File::stale();
    site.proxy.set(Fault::Refuse);
    let program = site.fixture.worker(&file.arguments()).await;
    assert!(!file.path.exists(), "a stale file is removed before anything else");
    site.proxy.set(Fault::None);
    file.exists(true).await;
    for outage in [Fault::BlackHole, Fault::Refuse] {
        site.proxy.set(outage);
        file.exists(false).await;
        site.proxy.set(Fault::None);
        file.exists(true).await;
    }
    assert_eq!(program.lines("not ready:").len(), 2, "{}", program.log());
    program.logs(" ready: ", 3).await;
    let slow = site.fixture.enqueue::<u32>("slow").await;
    site.fixture.reported("started 1").await;
    program.signal("TERM");
    file.exists(false).await;
    assert!(!program.ended(), "it drains still");
    site.fixture.release();
    assert_eq!(program.exits().await.0, Some(0));
    assert!(!file.path.exists());
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 1);
}

#[tokio::test]
async fn the_file_may_be_named_in_the_environment_and_in_the_settings_file() {
    let file = File::stale();
    let _program = Program::start(Program::command(&[]).env("DTQ_READY_FILE", &file.path));
    file.exists(true).await;
    let dir = temp_dir();
    let path = dir.path().join("named-in-toml");
    std::fs::write(dir.path().join("dtq.toml"), "ready-file = \"named-in-toml\"\nready-threshold = \"5s\"\n").unwrap();
    let _other = Program::start_in(dir, &mut Program::command(&[]));
    eventually("the file is there", || async { path.exists().then_some(()) }).await;
}

#[test]
fn a_file_that_cannot_be_made_and_a_threshold_of_nothing_are_refused_at_the_start() {
    let ended = run(&mut Program::command(&["--ready-file", "missing/ready"]));
    assert_eq!(ended.code, Some(2), "{ended:?}");
    assert!(ended.err.contains("--ready-file") && ended.err.contains("missing/ready"), "{}", ended.err);
    let ended = run(Program::command(&[]).env("DTQ_READY_THRESHOLD", "0s"));
    assert_eq!(ended.code, Some(2), "{ended:?}");
    assert!(ended.err.contains("DTQ_READY_THRESHOLD"), "{}", ended.err);
}
