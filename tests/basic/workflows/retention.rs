//! How long the records of steps are kept, and what a workflow sees when they are deleted.

use super::*;

#[dtq::task(queue = "elsewhere", retention = "1s")]
async fn flow_short_lived(flow: &Flow) -> Result<u32, TaskError> {
    flow.run(step_note::enqueue("first".into())).await?;
    Ok(flow.run(step_gated::enqueue(1)).await?)
}

#[dtq::task(retention = "1d")]
async fn flow_with_short_lived_child(flow: &Flow, needs_child: bool) -> Result<(), TaskError> {
    match flow.run(flow_short_lived::enqueue()).await {
        Err(error) if needs_child => Err(error.into()),
        _ => Ok(()),
    }
}

async fn a_failed_child_is_kept_only_while_a_requeue_may_need_it(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = worker_for(&fixture, &["default", "elsewhere"]).await;
    let failed = flow_with_short_lived_child::enqueue(true).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &failed).await;
    let succeeded = flow_with_short_lived_child::enqueue(false).on(&fixture.client).await.unwrap();
    succeeded.result(TIMEOUT).await.unwrap();
    worker.stop().await;

    w.advance(HOUR);
    let worker = worker_for(&fixture, &["default", "elsewhere"]).await;
    let unneeded = task_of_step(&fixture, succeeded.id(), 0).await;
    eventually("the child is deleted", || async { w.get(&unneeded).await.is_none().then_some(()) }).await;

    fixture.probe.note("opened");
    requeue(&fixture).await;
    failed.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.count("first"), 2, "the other child continues after its first step");
    worker.stop().await;
}

#[dtq::task]
async fn flow_with_a_child_in_each_round(flow: &Flow) -> Result<(), TaskError> {
    let _ = flow.run(flow_short_lived::enqueue()).await;
    flow.signal(GO).await;
    flow.continue_as_new(flow_with_a_child_in_each_round::enqueue()).await
}

async fn a_failed_child_is_not_kept_after_its_round(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = worker_for(&fixture, &["default", "elsewhere"]).await;
    let handle = flow_with_a_child_in_each_round::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "signal go").await;
    let earlier = task_of_step(&fixture, handle.id(), 0).await;
    handle.signal(GO, ()).await.unwrap();
    fixture.probe.wait_for("first", 2).await;
    waits_for(&handle, "signal go").await;
    let current = task_of_step(&fixture, handle.id(), 0).await;
    worker.stop().await;

    w.advance(HOUR);
    let worker = worker_for(&fixture, &["elsewhere"]).await;
    eventually("the child is deleted", || async { w.get(&earlier).await.is_none().then_some(()) }).await;
    assert_eq!(w.status(&current).await, Status::Failed);
    worker.stop().await;
}

#[dtq::task]
async fn flow_with_unread_step(flow: &Flow) -> Option<String> {
    flow.run(step_note::enqueue("never".into()).queue("unread")).await.err().map(|error| error.status.to_string())
}

async fn a_purged_step_ends_as_cancelled(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_with_unread_step::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "step_note").await;
    let step = task_of_step(&fixture, handle.id(), 0).await;

    assert_eq!(fixture.client.queue("unread").tasks().purge_backlog("").await.unwrap().done, 1);
    assert_eq!(handle.result(TIMEOUT).await.unwrap().as_deref(), Some("cancelled"));
    assert!(w.get(&step).await.is_none());
    worker.stop().await;
}

async fn a_purge_deletes_a_step_that_was_requeued(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_pay::enqueue(13).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    worker.stop().await;

    let step = task_of_step(&fixture, handle.id(), 0).await;
    fixture.client.requeue([step]).force().send("").await.unwrap();
    assert_eq!(w.tasks().purge_backlog("").await.unwrap().done, 1);
    assert!(!step_pay::enqueue(13).on(&fixture.client).await.unwrap().is_duplicate(), "its key is free");
}

on_all_stores! {
    a_failed_child_is_not_kept_after_its_round,
    a_purge_deletes_a_step_that_was_requeued,
    a_failed_child_is_kept_only_while_a_requeue_may_need_it,
    a_purged_step_ends_as_cancelled,
}
