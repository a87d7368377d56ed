//! The workflows that the tests of the front ends look at.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::{ErrorKind, Failure, Status};
use dtq_tests::{WorkerFixture, World, eventually};

pub(crate) const APPROVED: Signal<String> = Signal::new("approved");

#[dtq::task(max_attempts = 1)]
pub(crate) async fn sample_charge(order: u32) -> Result<String, TaskError> {
    if order >= 100 {
        Err(TaskError::permanent(format!("card {order} was declined")))
    } else {
        Ok(format!("receipt-{order}"))
    }
}

#[dtq::task]
pub(crate) async fn sample_slow_refund() -> Result<(), TaskError> {
    Err(TaskError::snooze(Duration::from_secs(86_400)))
}

/// Charges an order, and waits a day for its approval. Orders from 100 on fail. A cancellation compensates without an
/// end.
#[dtq::task(idempotency_key = "order-{order}")]
pub(crate) async fn sample_order(flow: &Flow, order: u32) -> Result<String, TaskError> {
    flow.run(sample_charge::enqueue(order)).compensate_with(|_| sample_slow_refund::enqueue()).await?;
    let deadline = flow.sleep(Duration::from_secs(86_400));
    dtq::select! {
        approver = flow.signal(APPROVED) => Ok(approver),
        () = deadline => Err("not approved".into()),
    }
}

/// Enqueues a `sample_order`, and runs it until it waits for its approval or has failed.
pub(crate) async fn started_order(w: &World, order: u32) -> Handle<String> {
    let handle = sample_order::enqueue(order).on(&w.client()).await.unwrap();
    run_until(w, handle.id(), if order >= 100 { "dead_lettered" } else { "approved" }).await;
    handle
}

/// Starts a `sample_order`, and sends it a signal that it cannot decode.
pub(crate) async fn order_with_unreadable_signal(w: &World) -> TaskId {
    let order = started_order(w, 7).await;
    order.signal(Signal::new("approved"), 17).await.unwrap();
    // The workflow resumes to try the signal again, so the worker may stop while it is queued.
    eventually("it waits without a worker", || async {
        run_until(w, order.id(), "approved").await;
        w.record(order.id()).await.waits_for
    })
    .await;
    order.id().clone()
}

#[dtq::task]
async fn sample_refund() {}

#[dtq::task]
async fn sample_saga(flow: &Flow) -> Result<String, TaskError> {
    Ok(flow.run(sample_charge::enqueue(100)).await.inspect_err(|_| flow.enqueue(sample_refund::enqueue()))?)
}

/// Returns a dead letter that has enqueued `sample_refund` after its failure.
pub(crate) async fn refunded_order(w: &World) -> TaskId {
    let id = sample_saga::enqueue().on(&w.client()).await.unwrap().id().clone();
    run_until(w, &id, "dead_lettered").await;
    id
}

/// A command makes a task due by the machine's clock, which has moved on while that of an SQL store stood still.
pub(crate) fn catch_up_with_commands(w: &World) {
    let lag = dtq::clock::Clock::System.now().since(w.now());
    if lag > w.slack() {
        w.advance(lag);
    }
}

/// Runs a worker until a workflow has this status, or waits for the signal with this name.
pub(crate) async fn run_until(w: &World, id: &TaskId, goal: &str) {
    catch_up_with_commands(w);
    let worker = WorkerFixture::new(w).worker().await;
    eventually(goal, || async {
        let record = w.get(id).await?;
        let is_waiting = record.status.as_str() == "waiting";
        (record.status.as_str() == goal || is_waiting && record.waits_for?.contains(goal)).then_some(())
    })
    .await;
    worker.stop().await;
}

/// Ends the next attempt of a workflow as a worker does whose function does not reproduce the history.
pub(crate) async fn block(w: &World, delay: Duration) {
    let delivery = w.claim_one().await;
    let id = delivery.lease.task_id.clone();
    let failure = Failure::new(ErrorKind::Blocked, "the history has the step `charge`, but the function returned");
    let transition = dtq::store::Transition::Retry { delay, failure };
    w.store().settle(vec![dtq::store::Settlement { delivery, transition }]).await.unwrap();
    assert_eq!(w.get(&id).await.unwrap().status, Status::Retrying);
}
