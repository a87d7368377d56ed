//! Workflows whose steps are on other nodes of a cluster.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq_tests::{Cluster, Probe, TIMEOUT, WorkerFixture, World, eventually, replication};

use super::{QUEUES, config, gated_anywhere, store, worker};

#[dtq::task(queue = "b")]
async fn calls_another_node(flow: &Flow, with_key: bool) -> Result<String, TaskError> {
    let step = gated_anywhere::enqueue("step".into()).queue("a");
    Ok(flow.run(if with_key { step.idempotency_key("step") } else { step }).await?)
}

/// Fails with the number 13 until the test notes a repair.
#[dtq::task(queue = "a", max_attempts = 1, idempotency_key = "{number}")]
async fn counts_elsewhere(#[state] probe: &Probe, number: u32) -> Result<u32, TaskError> {
    probe.note("counted");
    if number == 13 && probe.count("repaired") == 0 { Err("unlucky".into()) } else { Ok(number) }
}

#[dtq::task(queue = "b")]
async fn sums_elsewhere(flow: &Flow, count: u32) -> Result<u32, TaskError> {
    Ok(flow.run_many(counts_elsewhere::enqueue_many(0..count)).await.into_iter().sum::<Result<_, _>>()?)
}

async fn has_one_ready(client: &Client, queue: &str) {
    let is_ready = || async { client.queue(queue).stats().await.ok().filter(|stats| stats.queued == 1) };
    eventually(&format!("{queue} has a ready task"), is_ready).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_steps_run_once_with_keys_and_a_requeue_and_leave_no_transfers() {
    let w = World::cluster().await;
    let fixture = WorkerFixture::new(&w);
    let workers = [
        fixture.worker_with(config(&QUEUES)).await,
        worker(w.second_store().await, &fixture.probe, config(&QUEUES)).await,
    ];
    counts_elsewhere::enqueue(7).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    let handle = sums_elsewhere::enqueue(300).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    fixture.probe.note("repaired");
    fixture.client.requeue([handle.id().clone()]).send("repaired").await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), (0..300).sum::<u32>());
    assert_eq!(fixture.probe.count("counted"), 301);
    let kept = |from, to| w.server_of(from).command::<u32>(&["XLEN", &format!("dtq:{{{from}}}:outbox:{to}")]);
    assert!(kept("b", "a") > 0);
    eventually("the outboxes are empty", || async {
        w.advance(Duration::from_secs(61));
        (kept("a", "b") + kept("b", "a") == 0).then_some(())
    })
    .await;
    for worker in workers {
        worker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_workflow_cancels_a_step_that_has_not_reached_its_queue() {
    let cluster = Cluster::start(2).unwrap();
    let probe = Probe::default();
    let client = Client::with_store(store(&cluster.url()));
    let moving = cluster.begin_move("{a}", 0).unwrap();
    let first = worker(store(&cluster.url()), &probe, config(&["b"])).await;
    let handle = calls_another_node::enqueue(false).on(&client).await.unwrap();
    let waits = || async { handle.record().await.unwrap().filter(|record| record.status == Status::Waiting) };
    eventually("the workflow waits", waits).await;
    first.stop().await;
    moving.finish().unwrap();
    // The worker that cancels the steps makes this call, possibly before its first heartbeat.
    assert_eq!(client.store().unfinished_steps(handle.id()).await.unwrap().len(), 1);
    client.cancel(handle.id(), "").await.unwrap();
    let second = worker(store(&cluster.url()), &probe, config(&["b"])).await;
    handle.result(TIMEOUT).await.unwrap_err();
    let stats = client.queue("a").stats().await.unwrap();
    assert_eq!((stats.queued, stats.cancelled), (0, 1));
    second.stop().await;
}

/// Lets a failover of one node lose that a workflow called its step. Returns how often the step ran.
async fn runs_after_losing_the_writes_of(queue: &str, with_key: bool) -> usize {
    let mut cluster = Cluster::with_replicas(2).unwrap();
    let probe = Probe::default();
    let client = Client::with_store(store(&cluster.url()));
    let node = cluster.node_of(queue).unwrap();
    let handle = calls_another_node::enqueue(with_key).on(&client).await.unwrap();
    cluster.await_replicas().unwrap();
    replication::cut(&cluster.replicas()[node]).unwrap();
    let first = worker(store(&cluster.url()), &probe, config(&["b"])).await;
    has_one_ready(&client, "a").await;
    first.stop().await;
    cluster.kill(node).unwrap();
    cluster.fail_over(node).unwrap();
    let second = worker(store(&cluster.url()), &probe, config(&QUEUES)).await;
    probe.wait_for("step", 1).await;
    eventually("the workflow has its step", || async {
        client.store().unfinished_steps(handle.id()).await.ok()?.pop()
    })
    .await;
    probe.open(9);
    eventually("the workflow succeeds", || async { handle.result(Duration::from_secs(1)).await.ok() }).await;
    second.stop().await;
    probe.count("step")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_that_a_failover_lost_is_enqueued_again() {
    assert_eq!(runs_after_losing_the_writes_of("a", false).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_workflow_whose_call_a_failover_lost_calls_its_step_again() {
    assert_eq!(runs_after_losing_the_writes_of("b", false).await, 2);
    assert_eq!(runs_after_losing_the_writes_of("b", true).await, 1);
}

/// Puts queue `a` into the state that a failover of `b` leaves if the new primary's clock is an hour behind, and if it
/// has lost which transfers it passed on.
fn fail_over_to_a_slow_clock(w: &World) {
    let lost_transfer = format!("{}-0", w.now().plus(Duration::from_secs(3600)).as_millis());
    w.server_of("b").command::<()>(&["DEL", "dtq:{b}:passed"]);
    w.server_of("a").command::<()>(&["HSET", "dtq:{a}:peers", "b", &lost_transfer]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn steps_run_once_after_a_failover_to_a_slow_clock() {
    let w = World::cluster().await;
    let fixture = WorkerFixture::new(&w);
    let worker = fixture.worker_with(config(&QUEUES)).await;
    fixture.probe.open(9);
    let before = calls_another_node::enqueue(false).on(&fixture.client).await.unwrap();
    before.result(TIMEOUT).await.unwrap();

    fail_over_to_a_slow_clock(&w);
    let after = calls_another_node::enqueue(false).on(&fixture.client).await.unwrap();
    after.result(TIMEOUT).await.unwrap();
    worker.stop().await;
    let stats = w.stats_of("a").await;
    assert_eq!((stats.succeeded, stats.unfinished()), (2, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_that_fails_ends_its_step_and_blocks_no_other() {
    let w = World::cluster().await;
    let fixture = WorkerFixture::new(&w);
    w.server_of("a").command::<()>(&["LPUSH", "dtq:{a}:idempotency:gated_anywhere/step", "of the wrong type"]);
    let failing = calls_another_node::enqueue(true).on(&fixture.client).await.unwrap();
    let other = calls_another_node::enqueue(false).on(&fixture.client).await.unwrap();
    let worker = fixture.worker_with(config(&QUEUES)).await;
    fixture.probe.open(9);

    other.result(TIMEOUT).await.unwrap();
    let error = failing.result(TIMEOUT).await.unwrap_err().to_string();
    assert!(error.contains("not enqueued") && error.contains("WRONGTYPE"), "{error}");
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_end_of_a_step_that_cannot_be_stored_is_repeated_after_a_repair() {
    let w = World::cluster().await;
    let fixture = WorkerFixture::new(&w);
    let worker = fixture.worker_with(config(&QUEUES)).await;
    let handle = calls_another_node::enqueue(false).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("step", 1).await;
    fixture.reaches(&handle, Status::Waiting).await;

    let messages = handle.id().to_string().replace("b:", "dtq:{b}:messages:");
    w.server_of("b").command::<()>(&["SET", &messages, "of the wrong type"]);
    fixture.probe.open(1);
    let is_set_aside = || async { w.server_of("b").command::<bool>(&["EXISTS", "dtq:{b}:failed:a"]).then_some(()) };
    eventually("the transfer is set aside", is_set_aside).await;

    w.server_of("b").command::<()>(&["DEL", &messages]);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "step");
    worker.stop().await;
}
