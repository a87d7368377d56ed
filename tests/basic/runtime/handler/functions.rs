//! Async and plain functions: their arguments, their results and the tasks that they enqueue.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq::types::event::EventKind;
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, on_all_stores, promptly, queue};

#[dtq::task]
async fn greet(ctx: &Context, #[state] probe: &Probe, name: String, #[arg(default)] polite: bool) -> String {
    probe.note(format!("{} attempt {} of {}", ctx.task_id(), ctx.attempt(), ctx.max_attempts().unwrap()));
    if polite { format!("Good day, {name}") } else { format!("Hello, {name}") }
}

#[dtq::task]
fn add(a: u64, b: u64) -> Result<u64, std::num::TryFromIntError> {
    u64::try_from(u128::from(a) + u128::from(b))
}

#[dtq::task]
async fn nothing() {}

#[dtq::task]
fn length(text: String) -> usize {
    text.len()
}

#[dtq::task]
async fn repeated(count: usize) -> String {
    "x".repeat(count)
}

#[dtq::task]
async fn parent(ctx: &Context, n: u64) -> anyhow::Result<Vec<String>> {
    let deadline =
        ctx.time_until_timeout().map_or_else(|| "none".into(), |left| format!("{}", left <= Duration::from_secs(60)));
    let handles = add::enqueue_many((0..n).map(|i| (i, i))).await?;
    Ok(handles.iter().map(|handle| handle.id().to_string()).chain([deadline]).collect())
}

async fn async_and_plain_functions_run_and_their_results_come_back_typed(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let hello: Handle<String> = greet::enqueue("Ada".into(), false).on(&fixture.client).await.unwrap();
    let sum: Handle<u64> = add::enqueue(40, 2).on(&fixture.client).await.unwrap();
    assert_eq!(hello.result(TIMEOUT).await.unwrap(), "Hello, Ada");
    assert_eq!(sum.result(TIMEOUT).await.unwrap(), 42);
    assert_eq!(sum.status().await.unwrap(), Some(Status::Succeeded));
    assert_eq!(w.events_of(sum.id()).await, [EventKind::Queued, EventKind::Started, EventKind::Succeeded]);
    assert!(worker.stop().await.drained);
}

async fn state_and_context_arrive(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = greet::enqueue("Ada".into(), true).max_attempts(7).on(&fixture.client).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "Good day, Ada");
    assert_eq!(fixture.probe.notes(), [format!("{} attempt 1 of 7", handle.id())]);
    worker.stop().await;
}

async fn an_argument_with_a_default_may_be_missing_from_a_payload(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let id = w.enqueue(dtq_tests::task("greet").payload(r#"{"name":"Ada"}"#)).await;
    assert_eq!(fixture.client.handle::<String>(id).result(TIMEOUT).await.unwrap(), "Hello, Ada");
    worker.stop().await;
}

async fn a_unit_result_takes_no_room_and_comes_back(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle: Handle<()> = nothing::enqueue().on(&fixture.client).await.unwrap();
    handle.result(TIMEOUT).await.unwrap();
    assert_eq!(w.record(handle.id()).await.result, None);
    worker.stop().await;
}

async fn a_mebibyte_passes_in_both_directions(w: &World) {
    const MIB: usize = 1024 * 1024;
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    // The limit applies to the encoded arguments: `{"text":""}` has 11 bytes.
    let sent = length::enqueue("é".repeat((MIB - 11) / 2)).on(&fixture.client).await.unwrap();
    let received = repeated::enqueue(MIB).on(&fixture.client).await.unwrap();
    assert_eq!(sent.result(TIMEOUT).await.unwrap(), (MIB - 11) / 2 * 2);
    assert_eq!(received.result(TIMEOUT).await.unwrap().len(), MIB);
    worker.stop().await;
}

async fn a_handler_enqueues_through_its_workers_client(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = parent::enqueue(3).timeout(Duration::from_secs(60)).on(&fixture.client).await.unwrap();
    let mut children = handle.result(TIMEOUT).await.unwrap();
    assert_eq!(children.pop().unwrap(), "true", "the handler knows its deadline");
    for (n, id) in children.iter().enumerate() {
        let child = fixture.client.handle::<u64>(id.parse().unwrap());
        assert_eq!(child.result(TIMEOUT).await.unwrap(), 2 * n as u64);
    }
    worker.stop().await;
}

async fn many_calls_are_enqueued_at_once_and_answered_in_order(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handles = add::enqueue_many((0..300).map(|n| (n, 1))).priority(7).on(&fixture.client).await.unwrap();
    for (n, handle) in handles.iter().enumerate() {
        assert_eq!(promptly("a result", handle.result(TIMEOUT)).await.unwrap(), n as u64 + 1);
    }
    assert_eq!(w.stats().await.succeeded, 300);
    assert!(add::enqueue_many([]).on(&fixture.client).await.unwrap().is_empty());
    worker.stop().await;
}

async fn calls_with_a_key_that_are_sent_again_make_no_second_task(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut calls = add::enqueue_many((0..200).map(|n| (n, n))).on(&fixture.client);
    let first = (&mut calls).await.unwrap();
    let again = (&mut calls).await.unwrap();
    assert!(first.iter().chain(&again).all(|handle| !handle.is_duplicate()));
    assert_eq!(w.stats().await.queued, 400, "without a key each is another task");
    let mut call = add::enqueue(1, 2).queue("keyed").idempotency_key("k").on(&fixture.client);
    let first = (&mut call).await.unwrap();
    assert_eq!((&mut call).await.unwrap().id(), first.id());
    let worker = fixture.worker_with(WorkerFixture::config().queues([queue("keyed")])).await;
    assert_eq!(first.result(TIMEOUT).await.unwrap(), 3);
    let late = (&mut call).await.unwrap();
    assert!(late.is_duplicate() && late.id() == first.id(), "after the end the key gives the task");
    worker.stop().await;
}

#[dtq::task]
pub(crate) async fn gives_seven() -> u32 {
    7
}

/// A plain function that enqueues from its own thread.
#[dtq::task]
fn plain_parent() -> Result<String, TaskError> {
    let handle = tokio::runtime::Handle::current().block_on(async { gives_seven::enqueue().await })?;
    Ok(handle.id().to_string())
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
    async_and_plain_functions_run_and_their_results_come_back_typed,
    state_and_context_arrive,
    an_argument_with_a_default_may_be_missing_from_a_payload,
    a_unit_result_takes_no_room_and_comes_back,
    a_mebibyte_passes_in_both_directions,
    a_handler_enqueues_through_its_workers_client,
    many_calls_are_enqueued_at_once_and_answered_in_order,
    calls_with_a_key_that_are_sent_again_make_no_second_task,
    what_a_plain_function_enqueues_goes_to_its_workers_store,
    a_result_that_is_too_large_fails_its_task_and_no_other,
}
