//! Earlier bugs of workers. Each check is the shortest way to reproduce one.

use dtq::Worker;
use dtq::prelude::*;
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually, on_all_stores};

#[dtq::task]
async fn gives_seven() -> u32 {
    7
}

/// A plain function that enqueues from its own thread.
#[dtq::task]
fn plain_parent() -> Result<String, TaskError> {
    let handle = tokio::runtime::Handle::current().block_on(async { gives_seven::enqueue().await })?;
    Ok(handle.id().to_string())
}

#[dtq::task]
async fn stands_at_the_gate(#[state] probe: &Probe) {
    probe.note("at the gate");
    probe.gate().await;
}

#[dtq::task]
async fn marks_its_run(#[state] probe: &Probe) {
    probe.note("ran");
}

#[dtq::task]
async fn gives_a_bulky_text(bytes: usize) -> String {
    "x".repeat(bytes)
}

async fn what_a_plain_function_enqueues_goes_to_its_workers_store(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let id = plain_parent::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    let child = fixture.client.handle::<u32>(id.parse().unwrap());
    assert_eq!(child.result(TIMEOUT).await.unwrap(), 7);
    worker.stop().await;
}

/// The thread that renews leases must not outlive the runtime of its tasks.
async fn a_worker_whose_runtime_is_gone_is_gone(w: &World) {
    let fixture = WorkerFixture::new(w);
    stands_at_the_gate::enqueue().on(&fixture.client).await.unwrap();
    let worker = Worker::new(fixture.client.clone(), fixture.app(), WorkerFixture::config()).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let running = runtime.spawn(worker.start()).await.unwrap().unwrap();
    fixture.probe.wait_for("at the gate", 1).await;
    let listed = || async { (w.store().fleet().await.unwrap().workers.len() == 1).then_some(()) };
    eventually("it is listed", listed).await;
    runtime.shutdown_background();
    drop(running);
    eventually("it takes its leave", || async { w.store().fleet().await.unwrap().workers.is_empty().then_some(()) })
        .await;
}

async fn a_result_that_is_too_large_fails_its_task_and_no_other(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut config = WorkerFixture::config();
    config = config.max_result(1000);
    let worker = fixture.worker_with(config).await;
    let large = gives_a_bulky_text::enqueue(2000).on(&fixture.client).await.unwrap();
    let error = large.result(TIMEOUT).await.unwrap_err().to_string();
    assert!(error.contains("2002 bytes") && error.contains("max_result"), "{error}");
    gives_seven::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    worker.stop().await;
}

on_all_stores! {
    what_a_plain_function_enqueues_goes_to_its_workers_store,
    a_worker_whose_runtime_is_gone_is_gone,
    a_result_that_is_too_large_fails_its_task_and_no_other,
}

#[cfg(feature = "standard")]
mod redis_only {
    use std::time::Duration;

    use dtq::ResultError;
    use dtq_tests::{promptly, queue, task};

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn one_queue_that_cannot_be_read_holds_up_no_other() {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        let _: () = w.server().command(&["MSET", "dtq:{broken}:priorities", "5", "dtq:{broken}:p5", "not a stream"]);
        let worker = fixture.worker_with(WorkerFixture::config().queues([queue("broken"), queue("default")])).await;
        assert_eq!(gives_seven::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap(), 7);
        worker.stop().await;
    }

    #[tokio::test]
    async fn one_unreadable_entry_does_not_spoil_a_claim() {
        let w = World::redis().await;
        w.enqueue(task("first")).await;
        let _: String = w.server().command(&["XADD", "dtq:{default}:p5", "*", "a", "{}", "options", "garbage"]);
        w.enqueue_many(5, || task("good")).await;
        assert_eq!(w.claim(10).await.len(), 6);
    }

    #[test]
    fn one_client_serves_one_runtime_after_another() {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let first = runtime();
        let second = runtime();
        let w = first.block_on(World::redis());
        let client = Client::connect(&w.server().url()).unwrap();
        let stats = || async { client.queue("default").stats().await };
        first.block_on(stats()).unwrap();
        second.block_on(stats()).expect("while the first one stands still");
        drop(first);
        second.block_on(stats()).expect("after the first one is gone");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_server_that_does_not_reply_does_not_hold_a_waiter_past_its_timeout() {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        let handle = gives_seven::enqueue().on(&fixture.client).await.unwrap();
        w.server().pause();
        // The store's own time limit is longer than that of `promptly`.
        let error = promptly("the wait", handle.result(Duration::from_millis(300))).await.unwrap_err();
        assert!(matches!(error, ResultError::Timeout { .. }), "{error}");
    }
}
