//! Waiting for results, and cancelling, during outages.

use dtq::store::ActionOutcome;
use std::time::Duration;

use dtq::types::Status;
use dtq::{Client, Handle, ResultError};
use dtq_tests::{
    Fault, ProgramFixture, RedisServer, TIMEOUT, World, eventually, lasting, on_all_stores, promptly, task,
};

use super::{LASTING, Site};

/// A client behind the proxy that waits for a running task.
async fn waiter(site: &Site, patience: Duration) -> tokio::task::JoinHandle<Result<u32, ResultError>> {
    let slow = site.fixture.enqueue::<u32>("slow").await;
    site.fixture.reported("started 1").await;
    let handle: Handle<u32> = Client::connect(&site.proxy.url()).unwrap().handle(slow.id().clone());
    let waits = tokio::spawn(async move { handle.result(patience).await });
    eventually("it waits", || async { (site.proxy.accepted() > 0).then_some(()) }).await;
    waits
}

/// A server whose worker does not use the proxy.
async fn site(arguments: &[&str]) -> Site {
    let mut site = Site::with(arguments).await;
    site.fixture.url = site.server.url();
    site
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_outlives_resets_and_refusals() {
    let site = site(&[]).await;
    let _program = site.worker(&[]).await;
    let waits = waiter(&site, TIMEOUT).await;
    for _ in 0..3 {
        site.proxy.cut();
        lasting(Duration::from_millis(100)).await;
    }
    let _: i64 = site.server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    site.proxy.set(Fault::Refuse);
    site.fixture.release();
    lasting(Duration::from_millis(1500)).await;
    site.proxy.set(Fault::None);
    let result = promptly("the wait", waits).await.unwrap();
    assert_eq!(result.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_outlives_a_restart() {
    let mut site = site(&LASTING).await;
    let _program = site.worker(&[]).await;
    let waits = waiter(&site, TIMEOUT).await;
    site.server.kill().unwrap();
    lasting(Duration::from_secs(2)).await;
    site.server.start_again().unwrap();
    site.fixture.release();
    let result = promptly("the wait", waits).await.unwrap();
    assert_eq!(result.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_gives_up_in_any_outage() {
    for fault in [Fault::BlackHole, Fault::Refuse, Fault::Delay(Duration::from_secs(3))] {
        let site = site(&[]).await;
        let _program = site.worker(&[]).await;
        let waits = waiter(&site, Duration::from_secs(1)).await;
        site.proxy.set(fault);
        let result = promptly("the wait", waits).await.unwrap();
        assert!(result.is_err());
    }
}

/// A cancellation is stored, so it also applies to workers that were not running.
async fn a_task_cancelled_while_no_worker_was_running_never_runs(w: &World) {
    let fixture = ProgramFixture::new(w);
    let nap = |n: u64| {
        let payload = serde_json::json!({ "folder": fixture.folder.path(), "n": n, "millis": 1 }).to_string();
        task("nap").payload(payload)
    };
    let retrying = fixture.enqueue_with::<()>("fails_slowly", 2).await;
    let program = fixture.worker(&[]).await;
    let retries = || async { (retrying.status().await.unwrap() == Some(Status::Retrying)).then_some(()) };
    eventually("it waits for its next attempt", retries).await;
    program.kill();
    let queued = fixture.send::<u64>(nap(1).build()).await;
    let delayed = fixture.send::<u64>(nap(2).delay(Duration::from_millis(300)).build()).await;
    for id in [queued.id(), delayed.id(), retrying.id()] {
        assert_eq!(fixture.client.cancel(id, "not needed").await.unwrap(), ActionOutcome::Done);
    }
    let program = fixture.worker(&[]).await;
    // A later task shows that these were skipped.
    let last = fixture.send::<u64>(nap(3).delay(Duration::from_millis(1100)).build()).await;
    last.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.reports(), ["attempt 1", "ran 3"], "{}", program.log());
    assert_eq!(queued.status().await.unwrap(), Some(Status::Cancelled));
    // A second or late cancellation returns a result, not an error.
    for handle in [&queued, &last] {
        assert!(matches!(handle.cancel("again").await.unwrap(), ActionOutcome::InvalidStatus(_)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancellation_outlives_a_restart_of_the_server() {
    let mut server = RedisServer::start_with(&LASTING);
    let fixture = ProgramFixture::at(server.url());
    let naps = fixture.naps(0, 5, 1).await;
    for handle in &naps {
        handle.cancel("not needed").await.unwrap();
    }
    server.kill().unwrap();
    server.start_again().unwrap();
    let _program = fixture.worker(&[]).await;
    eventually("tasks run again", || fixture.try_quick(1)).await.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.reports(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_task_that_was_cancelled_in_an_outage_stops_afterwards() {
    let site = Site::new().await;
    // The lease is not renewed during the test, so the worker gets the cancellation through its notification.
    let program = site.worker(&["--lease", "1h"]).await;
    let slow = site.fixture.enqueue::<u32>("slow").await;
    site.fixture.reported("started 1").await;
    site.proxy.set(Fault::Refuse);
    program.logs("store call failed", 1).await;
    assert_eq!(slow.cancel("not needed").await.unwrap(), ActionOutcome::Requested);
    site.proxy.set(Fault::None);
    site.fixture.reported("cancelled 1").await;
    eventually("it is cancelled", || async { (slow.status().await.unwrap() == Some(Status::Cancelled)).then_some(()) })
        .await;
}

on_all_stores! {
    a_task_cancelled_while_no_worker_was_running_never_runs,
}
