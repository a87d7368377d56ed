//! Workflows on all stores, with workers in this process.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod cancel;
mod deadlines;
mod deployments;
mod determinism;
mod inline;
mod long_histories;
mod orders;
mod outages;
mod repeated_calls;
mod requeue;
mod resumptions;
mod retention;
mod sagas;
mod shared_steps;
mod signal_fates;
mod signals;
mod steps;
mod task_keys;

use std::time::Duration;

use dtq::admin::{ActionOutcome, Requeue};
use dtq::prelude::*;
use dtq::types::{ErrorKind, Status};
use dtq::{HistoryEvent, HistoryEventKind, HistoryEventState, RunningWorker, Worker};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually, on_all_stores, queue};

const GO: Signal<()> = Signal::new("go");

const HOUR: Duration = Duration::from_secs(3600);

/// Requeues the workflow that is a dead letter. The store refuses that until the steps that its failure cancelled have
/// ended.
async fn requeue(fixture: &WorkerFixture<'_>) {
    let letters = fixture.client.queue("default").dead_letters();
    let requeued = || async { (letters.requeue("repaired").await.unwrap().done == 1).then_some(()) };
    eventually("the workflow is requeued", requeued).await;
}

/// Sends the requeue of one task, again and again until the steps that its failure cancelled have ended.
async fn outcome(requeue: Requeue) -> ActionOutcome {
    let send = || async {
        requeue.clone().send("repaired").await.unwrap().pop().filter(|outcome| *outcome != ActionOutcome::HasSteps)
    };
    eventually("the steps have ended", send).await
}

/// Returns why a requeue needs force.
async fn risk(requeue: Requeue) -> String {
    match outcome(requeue).await {
        ActionOutcome::NeedsForce(risk) => risk,
        other => panic!("the requeue does not ask for force: {other}"),
    }
}

/// Returns the tasks because of which a requeue needs force.
async fn started(requeue: Requeue) -> Vec<String> {
    let risk = risk(requeue).await;
    let (_, list) = risk.split_once("started ").expect(&risk);
    list.split('`').skip(1).step_by(2).filter(|name| *name != "requeue --restart").map(str::to_owned).collect()
}

fn requeue_of<T>(fixture: &WorkerFixture<'_>, handle: &Handle<T>) -> Requeue {
    fixture.client.requeue([handle.id().clone()])
}

/// Returns the states of the events of one kind in a history.
async fn states<T>(fixture: &WorkerFixture<'_>, handle: &Handle<T>, kind: HistoryEventKind) -> Vec<HistoryEventState> {
    let events = fixture.client.history(handle.id()).await.unwrap().events;
    events.iter().filter(|event| event.kind == kind).map(|event| event.state).collect()
}

/// Notes its call.
#[dtq::task(max_attempts = 1)]
async fn step_note(#[state] probe: &Probe, what: String) -> String {
    probe.note(&what);
    format!("{what}!")
}

#[dtq::task(queue = "elsewhere", max_attempts = 1)]
async fn step_fail(what: String) -> Result<(), TaskError> {
    Err(format!("no {what}").into())
}

/// Waits until the test opens the gate.
#[dtq::task]
async fn step_wait(ctx: &Context, #[state] probe: &Probe) -> Result<(), TaskError> {
    probe.note("waits");
    tokio::select! {
        () = probe.gate() => Ok(()),
        () = ctx.cancelled() => {
            probe.note("cancelled");
            Err("interrupted".into())
        }
    }
}

/// Fails until the test opens the gate.
#[dtq::task(max_attempts = 1)]
async fn step_gated(#[state] probe: &Probe, n: u32) -> Result<u32, TaskError> {
    probe.note(format!("gated {n}"));
    match probe.count("opened") {
        0 if n % 2 == 1 => Err("not yet".into()),
        _ => Ok(n),
    }
}

/// Runs until its cancellation, and then for as long as the test wants.
#[dtq::task]
async fn step_stubborn(ctx: &Context, #[state] probe: &Probe) -> Result<(), TaskError> {
    probe.note("stubborn");
    ctx.cancelled().await;
    probe.gate().await;
    Err("interrupted".into())
}

/// Can be paid once.
#[dtq::task(idempotency_key = "paid-{order}", max_attempts = 1)]
async fn step_pay(#[state] probe: &Probe, order: u32) -> Result<u32, TaskError> {
    probe.note("pays");
    if order == 13 { Err("no luck".into()) } else { Ok(order) }
}

#[dtq::task]
async fn flow_pay(flow: &Flow, order: u32) -> Result<u32, TaskError> {
    Ok(flow.run(step_pay::enqueue(order)).await?)
}

#[dtq::task]
async fn flow_chain(flow: &Flow, name: String) -> Result<String, TaskError> {
    let one = flow.run(step_note::enqueue(format!("{name} 1"))).await?;
    let two = flow.run(step_note::enqueue(format!("{one} 2"))).await?;
    Ok(two)
}

async fn steps(fixture: &WorkerFixture<'_>, workflow: &TaskId) -> Vec<HistoryEvent> {
    fixture.client.history(workflow).await.unwrap().steps().cloned().collect()
}

/// Waits until a step has its task. On a cluster, a step in another queue gets it after the workflow is suspended.
async fn task_of_step(fixture: &WorkerFixture<'_>, workflow: &TaskId, step: usize) -> TaskId {
    eventually("the step has a task", || async { steps(fixture, workflow).await.remove(step).task }).await
}

/// Waits until the queue `unread` has this many cancelled tasks, and no unfinished one.
async fn cancelled_unread(fixture: &WorkerFixture<'_>, count: u64) {
    let are_cancelled = || async {
        let stats = fixture.client.queue("unread").stats().await.unwrap();
        (stats.cancelled == count && stats.unfinished() == 0).then_some(())
    };
    eventually("the steps are cancelled", are_cancelled).await;
}

async fn log<T>(handle: &Handle<T>) -> Vec<String> {
    handle.record().await.unwrap().unwrap().log.into_iter().map(|line| line.text).collect()
}

/// Waits until a workflow is suspended, and waits for exactly this.
async fn waits_for<T>(handle: &Handle<T>, what: &str) {
    let waits = || async { (handle.record().await.unwrap()?.waits_for? == what).then_some(()) };
    eventually(&format!("{} waits for {what:?}", handle.id()), waits).await;
}

/// Waits until a workflow is blocked, and returns the reason.
async fn blocked<T>(handle: &Handle<T>) -> String {
    let is_blocked = || async {
        let record = handle.record().await.unwrap().filter(|record| record.status == Status::Retrying)?;
        record
            .last_failure()
            .filter(|failure| failure.kind == ErrorKind::Blocked)
            .map(|failure| failure.message.clone())
    };
    eventually(&format!("{} is blocked", handle.id()), is_blocked).await
}

/// Waits until a workflow is a dead letter, and returns its error.
async fn dead_letter<T>(fixture: &WorkerFixture<'_>, handle: &Handle<T>) -> String {
    fixture.reaches(handle, Status::DeadLettered).await.last_failure().unwrap().message.clone()
}

async fn worker_for(fixture: &WorkerFixture<'_>, queues: &[&str]) -> RunningWorker {
    fixture.worker_with(WorkerFixture::config().queues(queues.iter().copied().map(queue))).await
}
