//! A full disk. The test runs its child where it may mount a small disk: as root, or in a user namespace.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use dtq::store::sqlite::{SqliteOptions, SqliteStore};
use dtq::store::{Settlement, StoreError, TaskStore, TelemetryStore, Transition};
use dtq::types::Status;
use dtq_tests::{
    PostgresServer, ProgramFixture, Reply, SqlSession, assert_sound, claim_request, drains, queue, stdout_of, task,
    temp_dir, workspace_dir,
};

const DISK: &str = "DTQ_TEST_SMALL_DISK";

/// Runs the child on a disk of 2 MiB, with this command before the shell's.
fn on_a_small_disk(before: &[&str]) -> Output {
    let dir = temp_dir();
    let script = "mount -t tmpfs -o size=2m none \"$1\" || exit 77; \"$0\" full_disk::child_on_a_small_disk \
                  --exact --ignored --nocapture; code=$?; umount \"$1\"; exit $code";
    let program = std::env::current_exe().unwrap();
    let words = [before, &["sh", "-c", script]].concat();
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).arg(program).arg(dir.path()).env(DISK, dir.path());
    command.output().unwrap()
}

#[test]
fn a_full_disk_is_a_clear_refusal_that_costs_no_task() {
    for before in [&["unshare", "--user", "--map-root-user", "--mount"][..], &[]] {
        let output = on_a_small_disk(before);
        let said = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
        if output.status.success() {
            assert!(said.contains("1 passed"), "{said}");
            return;
        }
        assert!(!said.contains("panicked"), "{said}");
    }
    panic!("cannot mount a tmpfs: run this test as root, or allow unprivileged user namespaces");
}

/// Not a test: the code of the child.
#[tokio::test]
#[ignore = "started by another test"]
async fn child_on_a_small_disk() {
    // Do nothing when a user runs all ignored tests.
    let Some(dir) = std::env::var_os(DISK).map(PathBuf::from) else { return };
    let ballast = dir.join("ballast");
    std::fs::write(&ballast, vec![0; 1024 * 1024]).unwrap();
    let store = SqliteStore::open(dir.join("dtq.db"), SqliteOptions::default()).unwrap();
    let mut accepted = 0;
    let error = loop {
        match store.enqueue(vec![task("a").payload("x".repeat(3000)).build()]).await {
            Ok(_) => accepted += 1,
            Err(error) => break error,
        }
    };
    assert_full(&error, "enqueue", &dir);
    assert!(accepted > 10, "only {accepted} tasks fit beside the empty tables");
    assert_eq!(
        store.queue_status(&queue("default")).await.unwrap().stats.queued,
        accepted as u64,
        "what was refused is not there"
    );
    nothing_is_half_claimed(&store, &dir, accepted).await;
    std::fs::remove_file(ballast).unwrap();
    works_to_the_end(&store, accepted).await;
    drop(store);
    assert_sound(&dir.join("dtq.db"));
}

fn assert_full(error: &StoreError, operation: &str, dir: &Path) {
    assert!(matches!(error, StoreError::Refused { .. }) && error.is_transient(), "{error:?}");
    let text = error.to_string();
    for wanted in [operation, "full", "free some disk space", &dir.to_string_lossy()] {
        assert!(text.contains(wanted), "{wanted:?} is not in: {text}");
    }
}

/// Asserts that tasks and counts agree, whether a claim succeeds or not.
async fn nothing_is_half_claimed(store: &SqliteStore, dir: &Path, tasks: usize) {
    let mut claimed = 0;
    while claimed < tasks {
        match store.claim(claim_request(1)).await {
            Ok(answer) => claimed += answer.deliveries.len(),
            Err(error) => {
                assert_full(&error, "claim", dir);
                break;
            }
        }
    }
    let stats = store.queue_status(&queue("default")).await.unwrap().stats;
    assert_eq!((stats.running, stats.queued), (claimed as u64, (tasks - claimed) as u64));
}

async fn works_to_the_end(store: &SqliteStore, tasks: usize) {
    // The log may use the space at first. It becomes free in steps.
    let fresh = store.enqueue(vec![task("b").build()]).await.unwrap().remove(0);
    let left = store.claim(claim_request(128)).await.unwrap().deliveries;
    assert!(left.iter().any(|delivery| delivery.lease.task_id == *fresh.id()), "{} of {tasks}", left.len());
    for delivery in left {
        let id = delivery.lease.task_id.clone();
        let settlement = Settlement { delivery, transition: Transition::Succeeded { result: None } };
        store.settle(vec![settlement]).await.unwrap();
        assert_eq!(store.get(&id).await.unwrap().unwrap().status, Status::Succeeded);
    }
}

/// Postgres does not run as the root of a user namespace, so this needs the real one.
#[tokio::test]
async fn a_full_disk_of_postgres_is_a_clear_refusal_that_costs_no_task() {
    let dir = temp_dir();
    let as_root = |script: &str| {
        let script = format!("source tests/common.sh; {script}");
        stdout_of(Command::new("bash").current_dir(workspace_dir()).args(["-ec", &script]).arg(dir.path()));
    };
    let server = PostgresServer::start().unwrap();
    let admin = SqlSession::open(&server.url());
    let data = admin.run("SHOW data_directory").remove(0);
    as_root(&format!("as_root mount -t tmpfs -o size=3m none \"$0\"; as_root chown --reference '{data}' \"$0\""));
    admin.run(&format!("CREATE TABLESPACE small LOCATION '{}'", dir.path().display()));
    admin.run("ALTER DATABASE postgres SET default_tablespace = small");

    let fixture = ProgramFixture::at(server.url());
    let _worker = fixture.worker(&[]).await;
    let mut accepted = 0;
    let error = loop {
        match fixture.client.store().enqueue(vec![task("quick").payload(r#"{"n":1}"#).build(); 100]).await {
            Ok(_) => accepted += 100,
            Err(error) => break error,
        }
    };
    assert!(!error.may_be_applied() && error.to_string().contains("free some disk space"), "{error}");

    as_root("as_root mount -o remount,size=64m \"$0\"");
    drains("tasks", async || fixture.client.queue("default").stats().await.unwrap().succeeded.abs_diff(accepted)).await;
    drop(server);
    as_root("as_root umount --lazy \"$0\"");
}
