//! Stores that reject writes: the output of `doctor` and the log.

use std::time::Duration;

use dtq::{Client, NewSchedule, Recurrence};
use dtq_tests::{
    Fault, ProcessOutput, Program, ProgramFixture, Proxy, RedisServer, TIMEOUT, World, eventually, run, task, temp_dir,
};
use rusqlite::Connection;

/// Asserts that `doctor` fails with this message.
fn assert_found(url: &str, words: &[&str]) {
    let ended: ProcessOutput = run(Program::command(&["doctor", "--quiet"]).env("DTQ_URL", url));
    assert_eq!(ended.code, Some(1), "{ended:?}");
    for word in words {
        assert!(ended.out.contains(word), "{word:?} is not in:\n{}", ended.out);
    }
}

/// It finds no other problem.
async fn server(arguments: &[&str]) -> RedisServer {
    let server = RedisServer::start_with(&[&["--appendonly", "yes"], arguments].concat());
    let sound = run(Program::command(&["doctor"]).env("DTQ_URL", server.url()));
    assert_eq!(sound.code, Some(0), "{sound:?}");
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_finds_too_few_replicas() {
    let server = server(&[]).await;
    let _: () = server.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    assert_found(&server.url(), &["PROBLEM  writes", "NOREPLICAS", "-> too few replicas are connected: start them"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_finds_a_read_only_server() {
    let server = server(&[]).await;
    let _: () = server.command(&["REPLICAOF", "127.0.0.1", "1"]);
    assert_found(&server.url(), &["PROBLEM", "point the URL at the primary"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_finds_a_server_that_cannot_save() {
    let data = temp_dir();
    let server = server(&["--save", "3600 1", "--dir", &data.path().to_string_lossy()]).await;
    std::fs::remove_dir_all(data.path()).unwrap();
    let _: redis::Value = server.command(&["BGSAVE"]);
    let failed = || async { server.log().contains("Background saving error").then_some(()) };
    eventually("the save fails", failed).await;
    assert_found(&server.url(), &["PROBLEM  writes", "MISCONF", "free disk space there"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_finds_a_locked_file() {
    let w = World::sqlite().await;
    let other = Connection::open(w.file()).unwrap();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    assert_found(&ProgramFixture::new(&w).url, &["PROBLEM  writes", "database is locked", "shorten its transactions"]);
}

/// Checks a store with a waiting task, a late schedule and no heartbeat, before and after it begins to reject writes.
async fn blames_only_the_rejected_writes(w: &World, reject_writes: impl FnOnce()) {
    let fixture = ProgramFixture::new(w);
    w.enqueue(task("x")).await;
    let late = NewSchedule::from_task("late", Recurrence::every(Duration::from_secs(60)).unwrap(), task("x").build());
    w.set_back(Duration::from_secs(3600));
    Client::with_store(w.store()).schedules().add(late.unwrap()).await.unwrap();
    w.advance(Duration::from_secs(3600));
    let blames = ["no live workers", "No worker is serving", "The schedule late is", "start a worker"];
    let before = fixture.dtq(&["doctor"]).out;
    assert!(blames.iter().all(|words| before.contains(words)), "{before}");

    reject_writes();
    let after = fixture.dtq(&["doctor"]).out;
    assert!(after.contains("The store rejects writes") && !blames.iter().any(|words| after.contains(words)), "{after}");
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_does_not_blame_workers_while_redis_rejects_writes() {
    let w = World::redis_with(&[]).await;
    let reject_writes = || w.server().command::<()>(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    blames_only_the_rejected_writes(&w, reject_writes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_does_not_blame_workers_while_the_file_is_locked() {
    let w = World::sqlite().await;
    let other = Connection::open(w.file()).unwrap();
    other.busy_timeout(Duration::from_secs(30)).unwrap();
    blames_only_the_rejected_writes(&w, || other.execute_batch("BEGIN IMMEDIATE").unwrap()).await;
}

/// A worker in an outage whose cause changes.
async fn logs_the_reasons(
    fixture: &ProgramFixture,
    program: &Program,
    first: &str,
    change: impl FnOnce(),
    second: &str,
) {
    program.logs("store call failed", 1).await;
    assert!(program.lines("store call failed")[0].contains(first), "{}", program.log());
    change();
    program.logs("store still failing, with a different error", 1).await;
    assert!(program.lines("with a different error")[0].contains(second), "{}", program.log());
    assert_eq!(fixture.reports(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_names_the_new_reason_of_an_outage_on_redis() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port()).await.unwrap();
    let mut fixture = ProgramFixture::at(server.url());
    fixture.url = proxy.url();
    let program = fixture.worker(&[]).await;
    program.logs(" ready: ", 1).await;
    proxy.set(Fault::Refuse);
    let change = || {
        let _: () = server.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
        proxy.set(Fault::None);
    };
    logs_the_reasons(&fixture, &program, "cannot be reached", change, "NOREPLICAS").await;
    let _: () = server.command(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    assert_eq!(fixture.quick(1).await.result(TIMEOUT).await.unwrap(), 1);
    program.logs("store recovered", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_names_the_new_reason_of_an_outage_on_sqlite() {
    let w = World::sqlite().await;
    let fixture = ProgramFixture::new(&w);
    let program = fixture.worker(&[]).await;
    program.logs(" ready: ", 1).await;
    let other = Connection::open(w.file()).unwrap();
    eventually("the lock is free", || async { other.execute_batch("BEGIN IMMEDIATE").ok() }).await;
    let aside = w.file().with_file_name("aside.db");
    let change = || std::fs::rename(w.file(), &aside).unwrap();
    logs_the_reasons(&fixture, &program, "database is locked", change, "deleted, moved or replaced").await;
    std::fs::rename(&aside, w.file()).unwrap();
    other.execute_batch("ROLLBACK").unwrap();
    assert_eq!(fixture.quick(1).await.result(TIMEOUT).await.unwrap(), 1);
    program.logs("store recovered", 1).await;
}
