//! Workflows whose steps are on other nodes of a cluster.

use std::time::Duration;

use dtq::RunningWorker;
use dtq::prelude::*;
use dtq::types::{QueueStats, Status};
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

const STOP: Signal<()> = Signal::new("stop");

/// Calls steps in queue `a` that are not due for a day, and compensates there if it is cancelled.
#[dtq::task(queue = "b")]
async fn books_elsewhere(flow: &Flow, count: u32) -> Result<(), TaskError> {
    let steps = counts_elsewhere::enqueue_many(100..100 + count).delay(Duration::from_secs(86_400));
    flow.compensate(gated_anywhere::enqueue("refund".into()).queue("a"));
    flow.run_many(steps).await;
    Ok(())
}

/// Calls a step in queue `a` unless the signal has arrived before, and ends at the signal.
#[dtq::task(queue = "b")]
async fn calls_until_stopped(flow: &Flow, with_key: bool) {
    let mut stopped = flow.signal(STOP);
    dtq::select! {
        () = &mut stopped => return,
        () = flow.sleep(Duration::ZERO) => {}
    }
    let step = gated_anywhere::enqueue("step".into()).queue("a");
    let _step = flow.run(if with_key { step.idempotency_key("step") } else { step });
    stopped.await;
}

#[dtq::task(queue = "a", group = "{account}", ordered(on_dead_letter = "release"))]
async fn posts_elsewhere(account: u32) {
    let _ = account;
}

/// At the signal, calls a second ordered step and then drops the first.
#[dtq::task(queue = "b")]
async fn drops_an_ordered_step(flow: &Flow) -> Result<(), TaskError> {
    let first = flow.run(posts_elsewhere::enqueue(1));
    flow.signal(STOP).await;
    let second = flow.run(posts_elsewhere::enqueue(1));
    flow.sleep(Duration::from_millis(50)).await;
    drop(first);
    flow.signal(Signal::<()>::new("never")).await;
    Ok(second.await?)
}

async fn has_one_ready(client: &Client, queue: &str) {
    stats_reach(client, queue, |stats| stats.queued == 1).await;
}

async fn stats_reach(client: &Client, queue: &str, is_reached: impl Fn(&QueueStats) -> bool) -> QueueStats {
    let reached = || async { client.queue(queue).stats().await.ok().filter(&is_reached) };
    eventually(&format!("{queue} has the expected tasks"), reached).await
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
    client.cancel(handle.id(), "").await.unwrap();
    let second = worker(store(&cluster.url()), &probe, config(&["b"])).await;
    handle.result(TIMEOUT).await.unwrap_err();
    let stats = client.queue("a").stats().await.unwrap();
    assert_eq!((stats.queued, stats.cancelled), (0, 1));
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_workflow_in_a_paused_queue_cancels_its_steps_on_another_node_and_compensates() {
    let w = World::cluster().await;
    let fixture = WorkerFixture::new(&w);
    let worker = fixture.worker_with(config(&QUEUES)).await;
    let handle = books_elsewhere::enqueue(300).on(&fixture.client).await.unwrap();
    stats_reach(&fixture.client, "a", |stats| stats.delayed == 300).await;

    w.pause("b").await;
    handle.cancel("not needed").await.unwrap();
    fixture.probe.wait_for("refund", 1).await;
    let stats = w.stats_of("a").await;
    assert_eq!((stats.delayed, stats.cancelled), (0, 300), "the steps end before the compensation starts");
    fixture.probe.open(1);
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(fixture.probe.notes(), ["refund", "refund passed"]);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_cancellation_reaches_steps_on_another_node() {
    let w = World::cluster().await;
    let fixture = WorkerFixture::new(&w);
    let worker = fixture.worker_with(config(&QUEUES)).await;
    let handle = books_elsewhere::enqueue(3).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::Waiting).await;
    handle.force_cancel("not needed").await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;
    let stats = stats_reach(&fixture.client, "a", |stats| stats.cancelled == 3).await;
    assert_eq!((stats.unfinished(), fixture.probe.notes()), (0, vec![]));
    worker.stop().await;
}

/// Enqueues the task that owns the key of the step, and workflows on the two other nodes that wait for it.
async fn share_a_step(fixture: &WorkerFixture<'_>) -> (Handle<String>, Vec<Handle<String>>) {
    let client = &fixture.client;
    let owner = gated_anywhere::enqueue("step".into()).queue("a").idempotency_key("step").on(client).await.unwrap();
    let mut workflows = Vec::new();
    for queue in ["b", "c"] {
        let handle = calls_another_node::enqueue(true).queue(queue).on(client).await.unwrap();
        let step = || async { client.store().unfinished_steps(handle.id()).await.unwrap().pop() };
        assert_eq!(eventually("the workflow has its step", step).await.1, *owner.id());
        workflows.push(handle);
    }
    (owner, workflows)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_owner_on_another_node_outlives_a_cancelled_workflow() {
    let w = World::cluster().await;
    let fixture = WorkerFixture::new(&w);
    let worker = fixture.worker_with(config(&QUEUES)).await;
    let (owner, workflows) = share_a_step(&fixture).await;
    workflows[0].cancel("not needed").await.unwrap();
    fixture.reaches(&workflows[0], Status::Cancelled).await;
    assert!(!owner.record().await.unwrap().unwrap().cancel_requested);

    fixture.probe.open(9);
    assert_eq!(workflows[1].result(TIMEOUT).await.unwrap(), "step");
    let later = calls_another_node::enqueue(true).on(&fixture.client).await.unwrap();
    assert_eq!(later.result(TIMEOUT).await.unwrap(), "step");
    assert_eq!(fixture.probe.count("step"), 1);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn steps_end_as_cancelled_with_their_key_owner_on_another_node() {
    let w = World::cluster().await;
    let fixture = WorkerFixture::new(&w);
    let worker = fixture.worker_with(config(&["b", "c"])).await;
    let (owner, workflows) = share_a_step(&fixture).await;
    owner.cancel("by hand").await.unwrap();
    for workflow in workflows {
        let error = workflow.result(TIMEOUT).await.unwrap_err().to_string();
        assert!(error.contains("was cancelled: by hand"), "{error}");
    }
    assert_eq!(w.stats_of("a").await.unfinished(), 0);
    worker.stop().await;
}

/// Lets a workflow in queue `b` call its step in queue `a`. The node of `queue` then fails over and loses those writes.
async fn lose_the_call(cluster: &mut Cluster, queue: &str, client: &Client, probe: &Probe) {
    let node = cluster.node_of(queue).unwrap();
    cluster.await_replicas().unwrap();
    replication::cut(&cluster.replicas()[node]).unwrap();
    let first = worker(store(&cluster.url()), probe, config(&["b"])).await;
    has_one_ready(client, "a").await;
    first.stop().await;
    cluster.kill(node).unwrap();
    cluster.fail_over(node).unwrap();
}

/// A cluster on which a failover has lost that a workflow in queue `b` called its step in queue `a`.
struct Orphaned {
    cluster: Cluster,
    client: Client,
    probe: Probe,
    workflow: Handle<()>,
}

impl Orphaned {
    async fn new(with_key: bool) -> Self {
        let mut cluster = Cluster::with_replicas(3).unwrap();
        let probe = Probe::default();
        let client = Client::with_store(store(&cluster.url()));
        let workflow = calls_until_stopped::enqueue(with_key).on(&client).await.unwrap();
        lose_the_call(&mut cluster, "b", &client, &probe).await;
        Self { cluster, client, probe, workflow }
    }

    async fn worker(&self, queues: &[&str]) -> RunningWorker {
        worker(store(&self.cluster.url()), &self.probe, config(queues)).await
    }

    /// Lets the workflow end without calling its step again, and returns the worker of all queues.
    async fn end_workflow(&self) -> RunningWorker {
        eventually("the signal is sent", || async { self.workflow.signal(STOP, ()).await.ok() }).await;
        // Only the heartbeats of queue `a` know that it has a peer. It is paused, so that the orphan does not start.
        self.client.queue("a").pause("test").await.unwrap();
        let worker = self.worker(&QUEUES).await;
        self.workflow.result(TIMEOUT).await.unwrap();
        worker
    }

    /// Waits until queue `a` has applied the cancellation of the orphan. Transfers are applied in order, so the second
    /// of two new steps arrives after it.
    async fn await_transfers(&self) {
        for tasks in [2, 3] {
            calls_another_node::enqueue(false).on(&self.client).await.unwrap();
            stats_reach(&self.client, "a", |stats| stats.unfinished() + stats.cancelled == tasks).await;
        }
    }

    async fn run_steps(&self) {
        self.probe.open(9);
        self.client.queue("a").resume("test").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_orphan_is_cancelled_and_frees_its_key_if_its_workflow_ends_without_it() {
    for with_key in [false, true] {
        let orphaned = Orphaned::new(with_key).await;
        let worker = orphaned.end_workflow().await;
        let stats = stats_reach(&orphaned.client, "a", |stats| stats.unfinished() == 0).await;
        assert_eq!((stats.cancelled, orphaned.probe.count("step")), (1, 0), "with a key: {with_key}");

        let later = calls_another_node::enqueue(with_key).on(&orphaned.client).await.unwrap();
        orphaned.run_steps().await;
        assert_eq!(later.result(TIMEOUT).await.unwrap(), "step");
        worker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_orphan_runs_if_another_workflow_waits_for_it() {
    let orphaned = Orphaned::new(true).await;
    let client = &orphaned.client;
    let first = orphaned.worker(&["c"]).await;
    let other = calls_another_node::enqueue(true).queue("c").on(client).await.unwrap();
    eventually("it waits for the orphan", || async { client.store().unfinished_steps(other.id()).await.ok()?.pop() })
        .await;
    first.stop().await;

    let worker = orphaned.end_workflow().await;
    orphaned.await_transfers().await;
    orphaned.run_steps().await;
    assert_eq!(other.result(TIMEOUT).await.unwrap(), "step");
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_orphan_finishes_and_keeps_its_key() {
    let orphaned = Orphaned::new(true).await;
    let first = orphaned.worker(&["a"]).await;
    orphaned.probe.wait_for("step", 1).await;
    let second = orphaned.end_workflow().await;
    orphaned.await_transfers().await;

    let same_key = gated_anywhere::enqueue("step".into()).queue("a").idempotency_key("step");
    let reply = same_key.on(&orphaned.client).await;
    let id = reply.ok().filter(Handle::is_duplicate).expect("the key is taken").id().clone();
    let record = orphaned.client.store().get(&id).await.unwrap().unwrap();
    assert_eq!((record.status, record.cancel_requested), (Status::Running, false));
    orphaned.run_steps().await;
    orphaned.probe.wait_for("step passed", 1).await;
    first.stop().await;
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancellation_that_a_failover_lost_is_applied_again() {
    let mut cluster = Cluster::with_replicas(2).unwrap();
    let probe = Probe::default();
    let client = Client::with_store(store(&cluster.url()));
    let node = cluster.node_of("a").unwrap();
    let worker = worker(store(&cluster.url()), &probe, config(&["b"])).await;
    let handle = calls_until_stopped::enqueue(false).on(&client).await.unwrap();
    has_one_ready(&client, "a").await;
    cluster.await_replicas().unwrap();
    replication::cut(&cluster.replicas()[node]).unwrap();
    handle.signal(STOP, ()).await.unwrap();
    handle.result(TIMEOUT).await.unwrap();
    stats_reach(&client, "a", |stats| stats.cancelled == 1).await;

    cluster.kill(node).unwrap();
    cluster.fail_over(node).unwrap();
    assert_eq!(stats_reach(&client, "a", |stats| stats.unfinished() == 0).await.cancelled, 1);
    worker.stop().await;
}

/// Lets a failover of one node lose that a workflow called its step. Returns how often the step ran.
async fn runs_after_losing_the_writes_of(queue: &str, with_key: bool) -> usize {
    let mut cluster = Cluster::with_replicas(2).unwrap();
    let probe = Probe::default();
    let client = Client::with_store(store(&cluster.url()));
    let handle = calls_another_node::enqueue(with_key).on(&client).await.unwrap();
    lose_the_call(&mut cluster, queue, &client, &probe).await;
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

    let history = handle.id().to_string().replace("b:", "dtq:{b}:history:");
    w.server_of("b").command::<()>(&["RENAME", &history, "dtq:{b}:saved"]);
    w.server_of("b").command::<()>(&["SET", &history, "of the wrong type"]);
    fixture.probe.open(1);
    let is_set_aside = || async { w.server_of("b").command::<bool>(&["EXISTS", "dtq:{b}:failed:a"]).then_some(()) };
    eventually("the transfer is set aside", is_set_aside).await;

    w.server_of("b").command::<()>(&["RENAME", "dtq:{b}:saved", &history]);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "step");
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_exchange_enqueues_and_cancels_ordered_steps() {
    let cluster = Cluster::start(2).unwrap();
    let client = Client::with_store(store(&cluster.url()));
    let worker = worker(store(&cluster.url()), &Probe::default(), config(&["b"])).await;
    let handle = drops_an_ordered_step::enqueue().on(&client).await.unwrap();
    has_one_ready(&client, "a").await;

    // The transfers pile up while the slot moves.
    let moving = cluster.begin_move("{a}", 0).unwrap();
    handle.signal(STOP, ()).await.unwrap();
    let waits = || async { handle.record().await.unwrap()?.waits_for.filter(|what| what.contains("never")) };
    eventually("the workflow has dropped its step", waits).await;
    moving.finish().unwrap();

    let stats = stats_reach(&client, "a", |stats| stats.cancelled == 1).await;
    assert_eq!((stats.queued, stats.waiting), (1, 0));
    worker.stop().await;
}
