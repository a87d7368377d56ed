//! Where the metadata of a task comes from, and where it goes.

use dtq::Worker;
use dtq::prelude::*;
use dtq::types::Status;
use dtq_tests::{
    CapturedLog, LEASE, Probe, TIMEOUT, WorkerFixture, World, lasting, on_all_stores, on_simulated_time, queue,
};

/// Notes and returns its metadata.
#[dtq::task(queue = "elsewhere")]
async fn shows_metadata(ctx: &Context, #[state] probe: &Probe) -> String {
    probe.note(ctx.metadata().to_string());
    ctx.metadata().to_string()
}

/// Enqueues from its own thread, through a client that the worker did not give it.
#[dtq::task]
fn passes_metadata_on() -> Result<(), TaskError> {
    let other = Client::with_store(Client::current()?.store().clone());
    tokio::runtime::Handle::current().block_on(shows_metadata::enqueue().meta("from", "function").on(&other))?;
    Ok(())
}

#[dtq::task(batch(size = 2, wait = "1h"))]
async fn passes_shared_metadata_on(#[each] _numbers: Vec<u32>) -> Result<(), TaskError> {
    shows_metadata::enqueue().await?;
    Ok(())
}

/// Gives its step another value in each replay.
#[dtq::task]
async fn inherits_in_steps(flow: &Flow, round: u32) -> Result<String, TaskError> {
    flow.run(shows_metadata::enqueue().meta("random", dtq::allow_nondeterminism!(fastrand::u64(..)).to_string()))
        .await?;
    if round == 0 {
        return flow.continue_as_new(inherits_in_steps::enqueue(1)).await;
    }
    Ok(flow.run(shows_metadata::enqueue()).await?)
}

#[dtq::task]
async fn branches_on_metadata(flow: &Flow) -> Result<String, TaskError> {
    if flow.meta("request").is_some() {
        flow.run(shows_metadata::enqueue()).await?;
    }
    Ok(flow.metadata().to_string())
}

#[dtq::task(max_attempts = 2)]
async fn logs_and_fails() -> Result<(), TaskError> {
    tracing::info!("the handler's own line");
    Err("down".into())
}

fn config() -> dtq::WorkerConfig {
    WorkerFixture::config().queues(["default", "elsewhere"].map(queue))
}

async fn the_call_overrides_the_hook_which_overrides_the_scope(w: &World) {
    let hooked = w.client().with_enqueue_hook(|task, metadata| {
        metadata.insert("b", task);
        metadata.insert("c", "hook");
    });
    let scope = hooked.with_meta("a", "scope").with_meta("b", "scope");
    let handle = scope.scope(async { shows_metadata::enqueue().meta("c", "call").await }).await.unwrap();
    assert_eq!(w.record(handle.id()).await.metadata.to_string(), "a=scope b=shows_metadata c=call");
}

async fn tasks_that_a_handler_enqueues_inherit_it(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(config()).await;
    passes_metadata_on::enqueue().meta("request", "r1").meta("from", "test").on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("from=function request=r1", 1).await;

    for number in 0..2 {
        let call = passes_shared_metadata_on::enqueue(number).meta("tenant", "7").meta("request", number.to_string());
        call.on(&fixture.client).await.unwrap();
    }
    fixture.probe.wait_for("tenant=7", 1).await;
    worker.stop().await;
}

async fn steps_inherit_it_and_a_replay_ignores_it(w: &World) {
    let fixture = WorkerFixture::new(w);
    let client = fixture.client.with_enqueue_hook(|_, metadata| metadata.insert("worker", "w1"));
    let worker = Worker::new(client, fixture.app(), config().workflow_cache(0)).unwrap().start().await.unwrap();
    let flow = inherits_in_steps::enqueue(0).meta("request", "r1").on(&fixture.client).await.unwrap();
    assert_eq!(flow.result(TIMEOUT).await.unwrap(), "request=r1 worker=w1");
    worker.stop().await;
}

async fn a_workflow_reads_its_metadata(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(config().workflow_cache(0)).await;
    let flow = branches_on_metadata::enqueue().meta("request", "r1").on(&fixture.client).await.unwrap();
    assert_eq!(flow.result(TIMEOUT).await.unwrap(), "request=r1");
    worker.stop().await;
}

#[dtq::test]
async fn an_exported_history_has_the_metadata(t: &TestApp) {
    t.state(Probe::default());
    let flow = branches_on_metadata::enqueue().meta("request", "r1").await.unwrap();
    t.drain().await.assert_ran::<shows_metadata>(1);
    let export = serde_json::to_string(&t.client().export_history(flow.id()).await.unwrap()).unwrap();
    assert_eq!(t.replay(&export).await, Ok(()));
}

async fn too_much_metadata_is_rejected_also_when_it_is_inherited(w: &World) {
    let fixture = WorkerFixture::new(w);
    let full = (0..16).fold(fixture.client.clone(), |client, number| client.with_meta(number.to_string(), ""));
    let error = shows_metadata::enqueue().meta("one_more", "").on(&full).await.unwrap_err();
    assert!(error.to_string().contains("16 pairs"), "{error}");

    let worker = fixture.worker_with(config()).await;
    let record = fixture.reaches(&inherits_in_steps::enqueue(0).on(&full).await.unwrap(), Status::DeadLettered).await;
    assert!(record.last_failure().unwrap().message.contains("16 pairs"), "{record:?}");
    worker.stop().await;
}

async fn each_log_line_about_an_attempt_has_it(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = logs_and_fails::enqueue().meta("request", "r1").on(&fixture.client).await.unwrap();
    w.claim_one().await;
    w.advance(2 * LEASE);
    let log = CapturedLog::start();
    fixture.process().await;
    fixture.reaches(&handle, Status::DeadLettered).await;
    // The worker logs the failure when it gets the store's reply.
    lasting(TIMEOUT).await;

    let lines = log.lines(&handle.id().to_string());
    assert!(lines.iter().all(|line| line.contains(r#"meta="request=r1""#)), "{lines:#?}");
    for event in ["attempt lost", "started", "the handler's own line", "attempt failed", "task failed"] {
        assert!(lines.iter().any(|line| line.contains(event)), "{event}: {lines:#?}");
    }
}

on_all_stores! {
    the_call_overrides_the_hook_which_overrides_the_scope,
    tasks_that_a_handler_enqueues_inherit_it,
    steps_inherit_it_and_a_replay_ignores_it,
    a_workflow_reads_its_metadata,
    too_much_metadata_is_rejected_also_when_it_is_inherited,
}

on_simulated_time! {
    each_log_line_about_an_attempt_has_it,
}
