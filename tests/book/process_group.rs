//! The example in `docs/guide/timeouts.md` that kills the process group of a script.
//!
//! The script's grandchild reads from a named pipe. A large write to the pipe succeeds only while that process lives,
//! and a survivor ends when the test closes the pipe.
#![cfg(unix)]

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::Duration;

use dtq::types::{ErrorKind, Status};
use dtq::{App, Client, Worker, WorkerConfig};

include!(concat!(env!("OUT_DIR"), "/run_script.rs"));

const SHORT: Duration = Duration::from_millis(10);
const LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
enum Method {
    Example,
    KillOnDrop,
}

#[derive(Clone, Copy)]
enum Stop {
    Timeout,
    Cancellation,
}

/// Runs the script, and sends the test the open pipe. Its first poll blocks until the grandchild has started, so that a
/// timeout cannot come too early.
#[dtq::task(max_attempts = 1)]
async fn run_until_stopped(#[state] test: &mpsc::Sender<File>, method: Method, script: String, pipe: PathBuf) {
    let run = async {
        match method {
            Method::Example => run_script(script).await.unwrap(),
            Method::KillOnDrop => assert!(Command::new("sh").arg(script).kill_on_drop(true).status().await.is_ok()),
        }
    };
    let open = async { test.send(open_pipe(pipe)).unwrap() };
    futures_util::future::join(run, open).await;
}

/// Opens a named pipe for writing, which blocks until it has a reader.
fn open_pipe(path: PathBuf) -> File {
    let (sender, opened) = mpsc::channel();
    std::thread::spawn(move || sender.send(File::options().write(true).open(path).unwrap()));
    opened.recv_timeout(LIMIT).expect("the grandchild starts")
}

async fn grandchild_survives(method: Method, stop: Stop) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().await.unwrap().success());
    let script = dir.path().join("script.sh");
    fs::write(&script, format!("(trap '' TERM; cat '{}' >/dev/null & wait) & wait", pipe.display())).unwrap();

    let client = Client::connect("sqlite::memory:").unwrap();
    let call = run_until_stopped::enqueue(method, script.display().to_string(), pipe).on(&client);
    let handle = match stop {
        Stop::Timeout => call.timeout(SHORT).await.unwrap(),
        Stop::Cancellation => call.await.unwrap(),
    };
    let (sender, opened) = mpsc::channel::<File>();
    let mut app = App::new();
    app.state(sender);
    let worker = Worker::new(client, app, WorkerConfig::new().cancel_grace(SHORT)).unwrap().start().await.unwrap();
    let mut pipe = opened.recv_timeout(LIMIT).expect("the task starts");

    match stop {
        Stop::Timeout => assert_eq!(handle.result(LIMIT).await.unwrap_err().kind(), Some(ErrorKind::Timeout)),
        Stop::Cancellation => {
            let _ = handle.cancel("no longer needed").await.unwrap();
            assert_eq!(handle.result(LIMIT).await.unwrap_err().status(), Some(Status::Cancelled));
        }
    }
    let survives = pipe.write_all(&vec![0; 4 << 20]).is_ok();
    worker.stop().await;
    survives
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timeout_kills_the_grandchild() {
    assert!(!grandchild_survives(Method::Example, Stop::Timeout).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancellation_kills_the_grandchild() {
    assert!(!grandchild_survives(Method::Example, Stop::Cancellation).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_grandchild_survives_kill_on_drop() {
    assert!(grandchild_survives(Method::KillOnDrop, Stop::Timeout).await);
}

#[tokio::test]
async fn the_error_has_the_end_of_stderr() {
    let script = tempfile::NamedTempFile::new().unwrap();
    fs::write(&script, "printf 'starting%2000s' 'disk full' >&2; exit 3").unwrap();
    let error = run_script(script.path().display().to_string()).await.unwrap_err().to_string();
    assert!(error.contains("exit status: 3") && error.contains("disk full") && !error.contains("starting"), "{error}");
}
