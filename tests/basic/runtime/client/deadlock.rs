//! Tasks that wait for a result that cannot exist until they have finished.

use std::time::Duration;

use dtq::ResultError;
use dtq::prelude::*;
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, on_all_stores, queue};

/// Returns the message with which the wait is refused.
async fn refusal(handle: Handle<String>) -> String {
    let error = handle.result(TIMEOUT).await.unwrap_err();
    assert!(matches!(&error, ResultError::Deadlock { id, .. } if id == handle.id()), "{error}");
    error.to_string()
}

#[dtq::task(queue = "deadlocks", group = "{account}", ordered, max_attempts = 1)]
async fn awaits_its_group(#[state] probe: &Probe, account: u64, is_first: bool) -> String {
    if is_first {
        return refusal(awaits_its_group::enqueue(account, false).await.unwrap()).await;
    }
    probe.note("the later task ran");
    String::new()
}

#[dtq::task(queue = "deadlocks", unique = "{account}", max_attempts = 1)]
async fn awaits_its_successor(#[state] probe: &Probe, account: u64, is_first: bool) -> String {
    if is_first {
        return refusal(awaits_its_successor::enqueue(account, false).await.unwrap()).await;
    }
    probe.note("the later task ran");
    String::new()
}

#[dtq::task(queue = "deadlocks", max_attempts = 1)]
fn blocks_on_itself(ctx: &Context) -> String {
    let own = Client::current().unwrap().handle(ctx.task_id().clone());
    tokio::runtime::Handle::current().block_on(refusal(own))
}

async fn a_wait_that_cannot_end_is_refused(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().queues([queue("deadlocks")])).await;
    for (handle, reason) in [
        (awaits_its_group::enqueue(7, true).on(&fixture.client).await, "ordered group"),
        (awaits_its_successor::enqueue(7, true).on(&fixture.client).await, "unique key"),
        (blocks_on_itself::enqueue().on(&fixture.client).await, "it is the current task"),
    ] {
        let message = handle.unwrap().result(TIMEOUT).await.unwrap();
        assert!(message.contains(reason), "{message}");
    }
    fixture.probe.wait_for("the later task ran", 2).await;
    worker.stop().await;
}

/// Returns true if a wait for the task is accepted.
async fn may_await(id: TaskId) -> bool {
    let waited = Client::current().unwrap().handle::<bool>(id).result(Duration::ZERO).await;
    matches!(waited, Err(ResultError::Timeout { .. }))
}

#[dtq::task(queue = "deadlocks", group = "{account}", ordered)]
async fn awaits_in_order(#[state] probe: &Probe, account: u64, awaited: Option<TaskId>) -> bool {
    probe.note(account.to_string());
    if let Some(id) = awaited {
        return may_await(id).await;
    }
    probe.gate().await;
    true
}

#[dtq::task(queue = "deadlocks", group = "{account}", ordered(name = "another"))]
async fn awaits_under_another_name(#[state] probe: &Probe, account: u64, awaited: TaskId) -> bool {
    probe.note(account.to_string());
    may_await(awaited).await
}

async fn a_task_may_await_a_waiting_task_of_another_group(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().queues([queue("deadlocks")])).await;
    awaits_in_order::enqueue(7, None).on(&fixture.client).await.unwrap();
    let waiting = awaits_in_order::enqueue(7, None).on(&fixture.client).await.unwrap();
    for handle in [
        awaits_in_order::enqueue(8, Some(waiting.id().clone())).on(&fixture.client).await,
        awaits_under_another_name::enqueue(7, waiting.id().clone()).on(&fixture.client).await,
    ] {
        assert!(handle.unwrap().result(TIMEOUT).await.unwrap());
    }
    fixture.probe.open(2);
    worker.stop().await;
}

async fn a_task_from_before_ordered_may_await_its_group(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().queues([queue("deadlocks")])).await;
    awaits_in_order::enqueue(7, None).on(&fixture.client).await.unwrap();
    let waiting = awaits_in_order::enqueue(7, None).on(&fixture.client).await.unwrap();
    let payload = serde_json::json!({ "account": 7, "awaited": waiting.id() }).to_string();
    let unordered = w.enqueue(dtq_tests::task("awaits_in_order").queue("deadlocks").group("7").payload(payload)).await;
    assert!(fixture.client.handle::<bool>(unordered).result(TIMEOUT).await.unwrap());
    fixture.probe.open(2);
    worker.stop().await;
}

on_all_stores! {
    a_task_from_before_ordered_may_await_its_group,
    a_wait_that_cannot_end_is_refused,
    a_task_may_await_a_waiting_task_of_another_group,
}
