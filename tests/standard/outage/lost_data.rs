//! A server that loses functions, streams, groups or all data while workers wait for tasks. These tests use raw keys.

use std::time::Duration;

use dtq::ResultError;
use dtq::types::QueueStats;
use dtq_tests::{TIMEOUT, WorkerFixture, World, eventually, lasting};

use super::{Site, Use, assert_works, troubles};

const STREAM: &str = "dtq:{default}:p5";

/// Deletes data of the server while two workers wait, then enqueues five tasks before any worker has noticed.
async fn forget(command: &[&str], most_lines: usize) -> Site {
    let site = Site::new().await;
    let workers = [site.worker(&[]).await, site.worker(&[]).await];
    let uses = workers.each_ref().map(Use::of);
    let _: redis::Value = site.server.command(command);
    for (n, handle) in (0..).zip(site.fixture.naps(0, 5, 1).await) {
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), n);
        assert_eq!(site.fixture.count(&format!("ran {n}")), 1);
    }
    assert_works(&site.fixture, &workers[0]).await;
    // Their heartbeats notice this, too.
    let listed = || async { (site.fixture.client.workers().await.unwrap().len() == 2).then_some(()) };
    eventually("both workers are listed", listed).await;
    uses.iter().for_each(|watch| watch.assert_calm(most_lines));
    site
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_keys_forgotten_functions_are_loaded_again() {
    forget(&["FUNCTION", "FLUSH"], 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_keys_a_deleted_stream_is_made_again() {
    forget(&["DEL", STREAM], 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_keys_a_destroyed_group_is_made_again() {
    forget(&["XGROUP", "DESTROY", STREAM, "workers"], 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_keys_everything_may_be_flushed() {
    let site = forget(&["FLUSHALL"], 0).await;
    let _: () = site.server.command(&["FLUSHALL"]);
    assert_eq!(site.fixture.client.queue("default").stats().await.unwrap(), QueueStats::default());
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_keys_the_end_of_a_flushed_task_is_logged_and_harmless() {
    let site = Site::new().await;
    let program = site.worker(&[]).await;
    let slow = site.fixture.enqueue::<u32>("slow").await;
    site.fixture.reported("started 1").await;
    let _: () = site.server.command(&["FLUSHALL"]);
    site.fixture.release();
    program.logs("lease lost", 1).await;
    let error = slow.result(TIMEOUT).await.unwrap_err();
    assert!(matches!(error, ResultError::NotFound { .. }), "{error}");
    assert_works(&site.fixture, &program).await;
}

/// The store does not know who had the task. It is delivered once more, and ends.
#[tokio::test(flavor = "multi_thread")]
async fn raw_keys_a_task_that_runs_while_its_group_is_destroyed_ends() {
    let site = Site::new().await;
    let program = site.worker(&["--lease", "1s"]).await;
    let slow = site.fixture.enqueue::<u32>("slow").await;
    site.fixture.reported("started 1").await;
    let _: i64 = site.server.command(&["XGROUP", "DESTROY", STREAM, "workers"]);
    site.fixture.release();
    slow.result(TIMEOUT).await.unwrap();
    assert!(site.fixture.reports().len() <= 2, "{:?}", site.fixture.reports());
    assert!(program.lines("could not be settled").is_empty(), "{}", program.log());
    assert_works(&site.fixture, &program).await;
}

/// The server loses its functions repeatedly while a task runs. This task and all others are settled once.
#[tokio::test(flavor = "multi_thread")]
async fn raw_keys_functions_that_are_forgotten_again_and_again_are_no_trouble() {
    let site = Site::new().await;
    let workers = [site.worker(&[]).await, site.worker(&[]).await];
    let flushes = async {
        for _ in 0..40 {
            let _: () = site.server.command(&["FUNCTION", "FLUSH"]);
            lasting(Duration::from_millis(50)).await;
        }
    };
    let tasks = async {
        for round in 0..20 {
            for (n, handle) in (round * 10..).zip(site.fixture.naps(round * 10, 10, 50).await) {
                assert_eq!(handle.result(TIMEOUT).await.unwrap(), n);
                assert_eq!(site.fixture.count(&format!("ran {n}")), 1);
            }
        }
    };
    tokio::join!(flushes, tasks);
    for program in &workers {
        assert_eq!(troubles(program), [""; 0]);
    }
}

/// The same for idle workers: they must not spin.
#[tokio::test(flavor = "multi_thread")]
async fn raw_keys_idle_workers_do_not_spin_when_everything_is_forgotten_again_and_again() {
    let site = Site::new().await;
    let program = site.worker(&[]).await;
    let watch = Use::of(&program);
    for _ in 0..40 {
        let _: () = site.server.command(&["FLUSHALL"]);
        let _: () = site.server.command(&["FUNCTION", "FLUSH"]);
        lasting(Duration::from_millis(50)).await;
    }
    watch.assert_calm(0);
    assert_works(&site.fixture, &program).await;
}

#[dtq::task]
async fn runs_after_a_loss() {}

#[tokio::test(flavor = "multi_thread")]
async fn raw_keys_a_worker_needs_no_poll_to_continue() {
    for command in [
        &["FUNCTION", "FLUSH"][..],
        &["DEL", STREAM],
        &["XGROUP", "DESTROY", STREAM, "workers"],
        &["FLUSHALL"],
        &["CLIENT", "KILL", "TYPE", "normal"],
    ] {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        let mut config = WorkerFixture::config();
        (config.poll, config.heartbeat) = (10 * TIMEOUT, 10 * TIMEOUT);
        let worker = fixture.worker_with(config).await;
        let run_task = async || {
            let enqueue = async || runs_after_a_loss::enqueue().on(&fixture.client).await.ok();
            eventually("a task is accepted", enqueue).await.result(TIMEOUT).await
        };
        run_task().await.unwrap();
        let _: redis::Value = w.server().command(command);
        assert!(run_task().await.is_ok(), "{command:?}");
        worker.stop().await;
    }
}
