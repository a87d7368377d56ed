//! Tasks that are declared without a body, and their implementations.

use dtq::prelude::*;
use dtq::types::Status;
use dtq::types::event::EventKind;
use dtq::{RunningWorker, Worker};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually, on_all_stores, queue};

/// They have their own queue, so that the workers of other tests need not skip them.
mod tasks {
    use dtq::prelude::*;

    #[dtq::task(queue = "declared", max_attempts = 2)]
    pub(super) async fn declared_sum(left: u32, right: u32, comment: String) -> Result<u32, TaskError>;

    #[dtq::task(queue = "declared", batch(size = 3, wait = "1h"))]
    pub(super) async fn declared_lengths(#[each] texts: Vec<String>) -> Vec<usize>;

    #[dtq::task(queue = "declared", idempotency_key = "{number}")]
    pub(super) async fn declared_flow(number: u32) -> Result<u32, TaskError>;

    #[dtq::task(queue = "declared")]
    pub(super) async fn declared_elsewhere();
}
use tasks::{declared_elsewhere, declared_flow, declared_lengths, declared_sum};

const GO: Signal<()> = Signal::new("go");

fn is_overflow(error: &std::num::TryFromIntError) -> bool {
    u32::try_from(u64::MAX) == Err(*error)
}

/// A plain function, with another order of arguments and another error type.
#[dtq::implement(declared_sum, permanent_if = is_overflow)]
fn sum(
    ctx: &Context,
    #[state] probe: &Probe,
    right: u32,
    left: u32,
    _comment: String,
) -> Result<u32, std::num::TryFromIntError> {
    probe.note(format!("{} {left} {right}", ctx.task()));
    u32::try_from(u64::from(left) + u64::from(right))
}

#[dtq::implement(declared_lengths)]
async fn lengths(#[each] texts: Vec<String>) -> Vec<usize> {
    texts.iter().map(|text| text.len() * texts.len()).collect()
}

#[dtq::implement(declared_flow)]
async fn flow_of_sum(flow: &Flow, number: u32) -> Result<u32, TaskError> {
    if number == 0 {
        return Ok(flow.run(declared_flow::enqueue(0)).await?);
    }
    let sum = flow.run(declared_sum::enqueue(number, 1, String::new())).await?;
    flow.signal(GO).await;
    Ok(sum)
}

async fn worker(fixture: &WorkerFixture<'_>) -> RunningWorker {
    fixture.worker_with(WorkerFixture::config().queues([queue("declared")])).await
}

async fn an_implementation_runs_with_the_options_of_its_declaration(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = worker(&fixture).await;
    let sum = declared_sum::enqueue(1, 2, "unused".into()).on(&fixture.client).await.unwrap();
    assert_eq!(sum.result(TIMEOUT).await.unwrap(), 3);
    assert_eq!(fixture.probe.notes(), ["declared_sum 1 2"]);

    let overflow = declared_sum::enqueue(u32::MAX, 1, String::new()).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&overflow, Status::DeadLettered).await;
    assert_eq!((record.attempt, record.policy.max_attempts.unwrap()), (1, 2));

    let batch = declared_lengths::enqueue_many(["a", "bb", "ccc"].map(String::from)).on(&fixture.client).await.unwrap();
    assert_eq!(batch[1].result(TIMEOUT).await.unwrap(), 6);
    worker.stop().await;
}

async fn a_declared_task_can_be_a_workflow_and_a_step(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = worker(&fixture).await;
    let flow = declared_flow::enqueue(41).on(&fixture.client).await.unwrap();
    let record = eventually("it waits for its signal", || async {
        flow.record().await.unwrap().filter(|record| record.waits_for.as_ref().is_some_and(|what| what.contains("go")))
    });
    assert!(record.await.policy.workflow, "the front ends recognize a workflow by this");
    flow.signal(GO, ()).await.unwrap();
    assert_eq!(flow.result(TIMEOUT).await.unwrap(), 42);

    let calls_itself = declared_flow::enqueue(0).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&calls_itself, Status::DeadLettered).await;
    assert!(record.last_failure().unwrap().message.contains("with its own key"));
    worker.stop().await;
}

async fn a_worker_never_claims_a_task_that_it_does_not_implement(w: &World) {
    let fixture = WorkerFixture::new(w);
    let skipped = declared_elsewhere::enqueue().on(&fixture.client).await.unwrap();
    let worker = worker(&fixture).await;
    let later = declared_sum::enqueue(1, 2, String::new()).on(&fixture.client).await.unwrap();
    later.result(TIMEOUT).await.unwrap();
    worker.stop().await;

    assert_eq!(w.events_of(skipped.id()).await, [EventKind::Queued]);
    assert_eq!(&w.claim_one_of("declared").await.lease.task_id, skipped.id());
}

/// It is written by hand, because a linked one would stop the workers of all tests.
struct SecondSum;

impl dtq::Implementation for SecondSum {
    type Task = declared_sum;

    async fn handler(_: Context, _: declared_sum) -> dtq::AttemptOutcome {
        dtq::AttemptOutcome::Succeeded(None)
    }
}

async fn two_implementations_prevent_the_start(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut app = fixture.app();
    app.register::<SecondSum>();
    let error = Worker::new(fixture.client.clone(), app, WorkerFixture::config()).unwrap_err().to_string();
    assert!(error.contains(r#"task "declared_sum" has two implementations: one at "#), "{error}");
}

#[test]
fn an_underscore_does_not_rename_a_stored_argument() {
    #[dtq::task]
    fn ignores_arguments(_order: u32, _type: u32, _self: u32, __other: u32) {}

    let call = ignores_arguments { order: 1, r#type: 2, _self: 3, __other: 4 };
    assert_eq!(call.to_payload().unwrap(), r#"{"order":1,"type":2,"self":3,"__other":4}"#);
}

async fn a_declared_workflow_refuses_the_options_of_steps(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = worker(&fixture).await;
    eventually("its definition", async || w.store().definitions(Some("declared_flow")).await.unwrap().pop_first())
        .await;
    let call = || declared_flow::enqueue(1).on(&fixture.client);
    for (call, refused) in [(call().group("7"), "group"), (call().max_attempts(3), "max_attempts")] {
        let result = call.await;
        assert!(matches!(result, Err(EnqueueError::Invalid { option, .. }) if option == refused), "{result:?}");
    }
    let sum = declared_sum::enqueue(1, 2, String::new()).group("7").max_attempts(3).on(&fixture.client).await.unwrap();
    assert_eq!(sum.result(TIMEOUT).await.unwrap(), 3);
    worker.stop().await;
}

on_all_stores! {
    a_declared_workflow_refuses_the_options_of_steps,
    an_implementation_runs_with_the_options_of_its_declaration,
    a_declared_task_can_be_a_workflow_and_a_step,
    a_worker_never_claims_a_task_that_it_does_not_implement,
    two_implementations_prevent_the_start,
}
