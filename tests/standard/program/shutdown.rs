//! Shutdown by signals.

use std::time::{Duration, Instant};

use dtq::types::Status;
use dtq_tests::{ProgramFixture, RedisServer, TIMEOUT, World, eventually, on_all_stores};

/// A worker that waited for this timeout would fail its test.
const ENDLESS_DRAIN: [&str; 2] = ["--drain-timeout", "1h"];

async fn sigterm_lets_the_running_task_end_and_fetches_nothing_new(w: &World) {
    let fixture = ProgramFixture::new(w);
    let slow = fixture.enqueue::<u32>("slow").await;
    let program = fixture.worker(&ENDLESS_DRAIN).await;
    fixture.reported("started 1").await;
    program.signal("TERM");
    program.logs("worker stopping", 1).await;
    let late = fixture.quick(1).await;
    fixture.release();
    assert_eq!(program.exits().await.0, Some(0), "{}", program.log());
    assert_eq!(slow.status().await.unwrap(), Some(Status::Succeeded));
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 1);
    assert_eq!(late.status().await.unwrap(), Some(Status::Queued));
    assert!(fixture.client.workers().await.unwrap().is_empty(), "it took its leave");
}

async fn what_does_not_end_within_the_drain_timeout_is_released(w: &World) {
    let fixture = ProgramFixture::new(w);
    let slow = fixture.enqueue::<u32>("slow").await;
    let program = fixture.worker(&["--drain-timeout", "300ms"]).await;
    fixture.reported("started 1").await;
    let began = Instant::now();
    program.signal("INT");
    let (code, _) = program.exits().await;
    assert_eq!(code, Some(4), "{}", program.log());
    assert!(began.elapsed() >= Duration::from_millis(300));
    let record = slow.record().await.unwrap().unwrap();
    assert_eq!((record.status, record.attempt, record.attempts.len()), (Status::Queued, 1, 0));
    let _other = fixture.worker(&["worker"]).await;
    fixture.release();
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 1, "the attempt was not counted");
    assert_eq!(fixture.reports(), ["started 1", "started 1"]);
}

async fn a_plain_function_does_not_hold_the_exit(w: &World) {
    let fixture = ProgramFixture::new(w);
    let blocked = fixture.enqueue::<()>("block_plainly").await;
    let program = fixture.worker(&["--drain-timeout", "100ms"]).await;
    fixture.reported("started 1").await;
    program.signal("TERM");
    let (code, _) = program.exits().await;
    assert_eq!(code, Some(4), "{}", program.log());
    assert_eq!(blocked.status().await.unwrap(), Some(Status::Queued));
}

async fn a_second_signal_ends_it_at_once(w: &World) {
    let fixture = ProgramFixture::new(w);
    let slow = fixture.enqueue::<u32>("slow").await;
    let program = fixture.worker(&ENDLESS_DRAIN).await;
    fixture.reported("started 1").await;
    program.signal("TERM");
    program.logs("worker stopping", 1).await;
    let code = program.exits_after_more_signals("INT").await;
    assert_eq!(code, Some(130), "{}", program.log());
    assert_eq!(program.lines("second signal").len(), 1);
    assert!(!slow.status().await.unwrap().unwrap().is_terminal());
}

async fn an_idle_worker_leaves_at_once(w: &World) {
    let fixture = ProgramFixture::new(w);
    let program = fixture.worker(&ENDLESS_DRAIN).await;
    eventually("it is listed", || async { (fixture.client.workers().await.unwrap().len() == 1).then_some(()) }).await;
    program.signal("TERM");
    let (code, _) = program.exits().await;
    assert_eq!(code, Some(0), "{}", program.log());
}

/// More blocking handlers than the runtime has threads.
async fn with_all_threads_blocked(fixture: &ProgramFixture, arguments: &[&str]) -> dtq_tests::Program {
    let threads = std::thread::available_parallelism().unwrap().get();
    for _ in 0..threads {
        fixture.enqueue::<()>("block").await;
    }
    let program = fixture.worker(arguments).await;
    eventually("all threads are blocked", || async { (fixture.reports().len() >= threads).then_some(()) }).await;
    program
}

async fn handlers_that_block_all_threads_do_not_hold_the_exit(w: &World) {
    let fixture = ProgramFixture::new(w);
    let program = with_all_threads_blocked(&fixture, &["--drain-timeout", "200ms"]).await;
    program.signal("TERM");
    let (code, _) = program.exits().await;
    assert_eq!(code, Some(4), "{}", program.log());
}

async fn a_second_signal_works_when_handlers_block_all_threads(w: &World) {
    let fixture = ProgramFixture::new(w);
    let program = with_all_threads_blocked(&fixture, &ENDLESS_DRAIN).await;
    program.signal("TERM");
    program.logs("worker stopping", 1).await;
    let code = program.exits_after_more_signals("TERM").await;
    assert_eq!(code, Some(130), "{}", program.log());
}

#[tokio::test]
async fn a_redis_that_dies_during_the_shutdown_does_not_hold_the_exit() {
    let mut server = RedisServer::start();
    let fixture = ProgramFixture::at(server.url());
    fixture.enqueue::<u32>("slow").await;
    let program = fixture.worker(&["--drain-timeout", "500ms"]).await;
    fixture.reported("started 1").await;
    program.signal("TERM");
    program.logs("worker stopping", 1).await;
    server.kill().unwrap();
    let (code, _) = program.exits().await;
    assert_eq!(code, Some(4), "{}", program.log());
}

#[tokio::test]
async fn a_task_that_ends_but_cannot_be_settled_is_not_logged_as_drained() {
    let mut server = RedisServer::start();
    let fixture = ProgramFixture::at(server.url());
    fixture.enqueue::<u32>("slow").await;
    let program = fixture.worker(&ENDLESS_DRAIN).await;
    fixture.reported("started 1").await;
    program.signal("TERM");
    program.logs("worker stopping", 1).await;
    server.kill().unwrap();
    fixture.release();
    assert_eq!(program.exits().await.0, Some(4), "{}", program.log());
    assert_eq!(program.lines("drained=false").len(), 1, "{}", program.log());
}

on_all_stores! {
    sigterm_lets_the_running_task_end_and_fetches_nothing_new,
    what_does_not_end_within_the_drain_timeout_is_released,
    a_plain_function_does_not_hold_the_exit,
    a_second_signal_ends_it_at_once,
    an_idle_worker_leaves_at_once,
    handlers_that_block_all_threads_do_not_hold_the_exit,
    a_second_signal_works_when_handlers_block_all_threads,
}
