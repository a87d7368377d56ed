//! Steps with idempotency keys and unique keys.

use dtq::types::UniqueMode;

use super::*;

async fn a_step_that_another_task_has_done_ends_as_that_task_did(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let paid = step_pay::enqueue(17).on(&fixture.client).await.unwrap();
    assert_eq!(paid.result(TIMEOUT).await.unwrap(), 17);
    assert_eq!(flow_pay::enqueue(17).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap(), 17);
    assert_eq!(fixture.probe.count("pays"), 1);
    let unpaid = step_pay::enqueue(13).on(&fixture.client).await.unwrap();
    fixture.reaches(&unpaid, Status::DeadLettered).await;
    let error = flow_pay::enqueue(13).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap_err().to_string();
    assert!(error.contains("step `step_pay` failed: no luck"), "{error}");
    assert_eq!(fixture.probe.count("pays"), 2);
    worker.stop().await;
}

async fn a_step_waits_for_the_owner_of_its_key_and_never_cancels_it(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let owner = step_pay::enqueue(18).delay(HOUR).on(&fixture.client).await.unwrap();
    let patient = flow_pay::enqueue(18).on(&fixture.client).await.unwrap();
    let cancelled = flow_pay::enqueue(18).on(&fixture.client).await.unwrap();
    waits_for(&patient, "step_pay").await;
    waits_for(&cancelled, "step_pay").await;

    cancelled.cancel("").await.unwrap();
    fixture.reaches(&cancelled, Status::Cancelled).await;
    assert_eq!(w.status(owner.id()).await, Status::Delayed);
    w.advance(2 * HOUR);
    assert_eq!(patient.result(TIMEOUT).await.unwrap(), 18);
    assert_eq!(fixture.probe.count("pays"), 1);
    worker.stop().await;
}

#[dtq::task(idempotency_key = "{user}")]
async fn flow_renewed(flow: &Flow, user: u64, month: u32) -> u32 {
    if month < 3 {
        return flow.continue_as_new(flow_renewed::enqueue(user, month + 1)).await;
    }
    flow.signal(GO).await;
    month
}

async fn a_workflow_that_has_continued_as_new_still_knows_its_call(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let call = |month| flow_renewed::enqueue(7, month).on(&fixture.client);
    let handle = call(1).await.unwrap();
    waits_for(&handle, "signal go").await;
    assert_eq!(call(1).await.unwrap().id(), handle.id());
    assert!(matches!(call(3).await, Err(EnqueueError::OtherArguments { .. })));

    handle.signal(GO, ()).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 3);
    assert!(call(1).await.unwrap().is_duplicate());

    let repeat = || flow_renewed::enqueue(8, 1).on(&fixture.client);
    let cancelled = repeat().await.unwrap();
    waits_for(&cancelled, "signal go").await;
    cancelled.cancel("").await.unwrap();
    fixture.reaches(&cancelled, Status::Cancelled).await;
    assert!(matches!(repeat().await, Err(EnqueueError::NotSucceeded { other_arguments: false, .. })));
    worker.stop().await;
}

async fn a_step_does_not_revive_a_cancelled_task(w: &World) {
    let fixture = WorkerFixture::new(w);
    let owner = step_pay::enqueue(18).on(&fixture.client).await.unwrap();
    owner.cancel("fraud").await.unwrap();
    let worker = fixture.worker().await;
    let handle = flow_pay::enqueue(18).on(&fixture.client).await.unwrap();
    assert_eq!(dead_letter(&fixture, &handle).await, "step `step_pay` was cancelled: fraud");

    requeue(&fixture).await;
    assert_eq!(dead_letter(&fixture, &handle).await, "step `step_pay` was cancelled: fraud");
    assert_eq!((w.status(owner.id()).await, fixture.probe.count("pays")), (Status::Cancelled, 0));
    worker.stop().await;
}

#[dtq::task]
async fn flow_charge_or_refund(flow: &Flow) -> Result<String, TaskError> {
    flow.run(step_gated::enqueue(1).idempotency_key("order-1")).await.unwrap_err();
    Ok(flow.run(step_note::enqueue("refund".into()).idempotency_key("order-1")).await?)
}

async fn the_keys_of_different_tasks_do_not_meet(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_charge_or_refund::enqueue().on(&fixture.client).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "refund!");
    assert_eq!(fixture.probe.notes(), ["gated 1", "refund"]);
    worker.stop().await;
}

#[dtq::task]
pub(crate) async fn flow_pay_all(flow: &Flow, orders: Vec<u32>) -> Result<Vec<u32>, TaskError> {
    Ok(flow.run_many(step_pay::enqueue_many(orders)).await.into_iter().collect::<Result<_, _>>()?)
}

async fn equal_keys_in_one_step_share_the_result(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_pay_all::enqueue(vec![1, 2, 1]).on(&fixture.client).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), [1, 2, 1]);
    assert_eq!(fixture.probe.count("pays"), 2);
    worker.stop().await;
}

#[dtq::task(queue = "unserved")]
async fn step_unserved(text: String) -> String {
    text
}

#[dtq::task]
async fn flow_keyed_note(flow: &Flow, text: String, merges: bool) -> Result<String, TaskError> {
    let mode = if merges { UniqueMode::Latest } else { UniqueMode::UntilFinished };
    Ok(flow.run(step_unserved::enqueue(text).unique("page").unique_mode(mode)).await?)
}

async fn a_step_never_gets_the_result_for_other_arguments(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let start = |text: &str, merges| flow_keyed_note::enqueue(text.into(), merges).on(&fixture.client);
    let first = start("first", false).await.unwrap();
    waits_for(&first, "step_unserved").await;

    let other = dead_letter(&fixture, &start("second", false).await.unwrap()).await;
    assert!(other.contains("has the same key but other arguments"), "{other}");
    let merging = dead_letter(&fixture, &start("second", true).await.unwrap()).await;
    assert!(merging.contains("enqueue it with `flow.enqueue(..)`"), "{merging}");

    let merging = step_unserved::enqueue("third".into()).unique("page").on(&fixture.client);
    assert!(!merging.await.unwrap().is_duplicate(), "no call is merged into a step");
    worker.stop().await;
}

#[dtq::task(idempotency_key = "{user}")]
async fn flow_ancestor(flow: &Flow, user: u32) -> Result<(), TaskError> {
    Ok(flow.run(flow_descendant::enqueue(user)).await?)
}

#[dtq::task]
async fn flow_descendant(flow: &Flow, user: u32) -> Result<(), TaskError> {
    Ok(flow.run(flow_ancestor::enqueue(user)).await?)
}

async fn a_step_with_the_key_of_an_ancestor_fails_instead_of_hanging(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_ancestor::enqueue(7).on(&fixture.client).await.unwrap();
    assert!(dead_letter(&fixture, &handle).await.contains("which is waiting for it"));
    worker.stop().await;
}

#[dtq::task(unique)]
async fn refreshes_feed() {}

#[dtq::task]
async fn flow_refreshes_at_a_fixed_time(flow: &Flow) {
    flow.enqueue(refreshes_feed::enqueue().at(flow.now().plus(HOUR)));
}

async fn a_workflow_moves_a_unique_task(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let refresh = refreshes_feed::enqueue().delay(HOUR / 2).on(&fixture.client).await.unwrap();
    let earliest = w.now().plus(HOUR);
    flow_refreshes_at_a_fixed_time::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    assert!(w.record(refresh.id()).await.due_at >= Some(earliest.minus(w.slack())));
    assert_eq!(w.stats().await.delayed, 1);
    worker.stop().await;
}

#[dtq::task(idempotency_key = "mail-{user}")]
async fn step_mail(user: u32, text: String) {
    drop((user, text));
}

#[dtq::task]
async fn flow_mails(flow: &Flow) {
    for text in ["welcome", "welcome", "goodbye"] {
        flow.enqueue(step_mail::enqueue(7, text.into()));
    }
}

async fn a_refused_detached_task_is_a_dead_letter_and_in_the_history(w: &World) {
    use HistoryEventState::{Done, Failed};

    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_mails::enqueue().on(&fixture.client).await.unwrap();
    handle.result(TIMEOUT).await.unwrap();
    assert_eq!(states(&fixture, &handle, HistoryEventKind::Enqueue).await, [Done, Done, Failed]);
    assert!(log(&handle).await.concat().starts_with("the detached task `step_mail` was not enqueued, because task"));
    let kept = fixture.client.queue("default").dead_letters().list(10).await.unwrap();
    assert_eq!(kept.len(), 1);
    assert!(String::from_utf8_lossy(&w.record(&kept[0].id).await.payload).contains("goodbye"));
    worker.stop().await;
}

#[dtq::task(idempotency_key = "report-{size}")]
async fn flow_report(flow: &Flow, size: usize) -> Result<serde_json::Value, TaskError> {
    flow.run(step_note::enqueue("x".repeat(300))).await?;
    Ok("x".repeat(size).into())
}

#[dtq::task]
async fn flow_with_report(flow: &Flow, size: usize) -> Result<serde_json::Value, TaskError> {
    Ok(flow.run(flow_report::enqueue(size)).await?)
}

async fn a_step_gets_the_small_result_of_a_pruned_task_and_an_error_for_a_large_one(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for size in [1, 1000] {
        let report = flow_report::enqueue(size).on(&fixture.client).await.unwrap();
        report.result(TIMEOUT).await.unwrap();
        fixture.client.queue("default").prune(0, "").await.unwrap();
        assert_eq!(steps(&fixture, report.id()).await.len(), 0);
    }
    let small = flow_with_report::enqueue(1).on(&fixture.client).await.unwrap();
    assert_eq!(small.result(TIMEOUT).await.unwrap(), "x");
    let large = flow_with_report::enqueue(1000).on(&fixture.client).await.unwrap();
    assert!(dead_letter(&fixture, &large).await.contains("its result was pruned"));
    assert_eq!(fixture.probe.notes().len(), 2);
    worker.stop().await;
}

on_all_stores! {
    a_step_gets_the_small_result_of_a_pruned_task_and_an_error_for_a_large_one,
    a_refused_detached_task_is_a_dead_letter_and_in_the_history,
    a_workflow_moves_a_unique_task,
    a_step_that_another_task_has_done_ends_as_that_task_did,
    a_step_waits_for_the_owner_of_its_key_and_never_cancels_it,
    a_step_does_not_revive_a_cancelled_task,
    a_workflow_that_has_continued_as_new_still_knows_its_call,
    the_keys_of_different_tasks_do_not_meet,
    equal_keys_in_one_step_share_the_result,
    a_step_never_gets_the_result_for_other_arguments,
    a_step_with_the_key_of_an_ancestor_fails_instead_of_hanging,
}
