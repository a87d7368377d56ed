//! Cancellation.

use dtq::store::ActionOutcome;
use dtq_tests::drains;

use super::*;

#[dtq::task]
async fn flow_outer(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(flow_inner::enqueue()).await?)
}

#[dtq::task]
async fn flow_inner(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(step_wait::enqueue()).await?)
}

async fn a_cancellation_reaches_running_steps_at_any_depth(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_outer::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("waits", 1).await;
    handle.cancel("").await.unwrap();
    fixture.probe.wait_for("cancelled", 1).await;
    fixture.reaches(&handle, Status::Cancelled).await;
    // The audit log has what a person did.
    assert_eq!(fixture.client.queue("default").audit(None, 10).await.unwrap().len(), 1);
    worker.stop().await;
}

/// Ignores a cancellation.
#[dtq::task]
async fn step_charge(#[state] probe: &Probe, order: u32) -> u32 {
    probe.note("charging");
    probe.gate().await;
    order
}

#[dtq::task]
async fn flow_order(flow: &Flow) -> Result<(), TaskError> {
    flow.compensate(step_note::enqueue("close".into()).delay(HOUR));
    flow.compensate(step_gated::enqueue(1));
    flow.run(step_charge::enqueue(1)).compensate(step_note::enqueue("refund".into())).await?;
    flow.run(step_note::enqueue("ship".into()).delay(HOUR)).await?;
    Ok(())
}

/// Starts an order, and waits until it is charged.
async fn charged_order(fixture: &WorkerFixture<'_>) -> Handle<()> {
    let handle = flow_order::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.open(1);
    waits_for(&handle, "step_note").await;
    handle
}

async fn a_forced_cancellation_skips_or_ends_the_compensation(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    fixture.probe.note("opened");
    let skipped = charged_order(&fixture).await;
    skipped.force_cancel("").await.unwrap();
    fixture.reaches(&skipped, Status::Cancelled).await;
    assert_eq!(
        (fixture.probe.count("refund"), fixture.client.queue("default").stats().await.unwrap().unfinished()),
        (0, 0)
    );

    // A requeue undoes it after all, and the second one continues that.
    let delayed = async || fixture.client.queue("default").stats().await.unwrap().delayed;
    for requeue in [requeue_of(&fixture, &skipped).cancel(), requeue_of(&fixture, &skipped)] {
        assert_eq!(outcome(requeue).await, ActionOutcome::Done);
        eventually("the last compensation waits", || async { (delayed().await == 1).then_some(()) }).await;
        skipped.force_cancel("").await.unwrap();
        fixture.reaches(&skipped, Status::Cancelled).await;
        assert_eq!((fixture.probe.count("refund"), delayed().await), (1, 0));
    }
    worker.stop().await;
}

#[dtq::task(queue = "other")]
async fn flow_fan_out(flow: &Flow) {
    flow.run_many(step_charge::enqueue_many(0..1000)).await;
}

async fn a_cancellation_overtakes_a_backlog_and_a_pause(w: &World) {
    let fixture = WorkerFixture::new(w);
    // The running steps must keep their slots, however long it takes to cancel the others.
    let config = WorkerFixture::config().queues(["default", "other"].map(queue)).cancel_grace(HOUR);
    let worker = fixture.worker_with(config).await;
    let handle = flow_fan_out::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::Waiting).await;
    fixture.probe.open(92);
    fixture.probe.wait_for("charging", 100).await;

    // All slots are busy.
    w.pause("other").await;
    handle.cancel("").await.unwrap();
    let default = fixture.client.queue("default");
    drains("steps to cancel", async || default.stats().await.unwrap().cancelled.abs_diff(900)).await;
    fixture.probe.open(8);
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(fixture.probe.count("charging"), 100);
    worker.stop().await;
}

#[dtq::task]
async fn flow_forgetful(flow: &Flow) -> Result<(), TaskError> {
    std::mem::forget(flow.run(step_note::enqueue("never".into()).queue("unread")));
    flow.signal(GO).await;
    flow.signal(GO).await;
    Ok(())
}

async fn no_step_outlives_its_workflow_whatever_ends_it(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let returns = flow_forgetful::enqueue().on(&fixture.client).await.unwrap();
    let removed = flow_forgetful::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&returns, "signal go").await;
    waits_for(&removed, "signal go").await;
    returns.signal(GO, ()).await.unwrap();
    returns.signal(GO, ()).await.unwrap();
    returns.result(TIMEOUT).await.unwrap();
    worker.stop().await;

    // A version without this workflow.
    let mut app = fixture.app();
    app.only_registered().register::<flow_chain>();
    let config = WorkerFixture::config().unknown_task_timeout(Duration::ZERO);
    let worker = Worker::new(fixture.client.clone(), app, config).unwrap().start().await.unwrap();
    removed.signal(GO, ()).await.unwrap();
    let is_dead = || async {
        // The heartbeat of the stopped worker may still count.
        w.advance(HOUR);
        (w.status(removed.id()).await == Status::DeadLettered).then_some(())
    };
    eventually("the unknown workflow is a dead letter", is_dead).await;
    cancelled_unread(&fixture, 2).await;
    worker.stop().await;
}

#[dtq::task]
async fn flow_drops_its_order(flow: &Flow) {
    dtq::select! {
        _ = flow.run(flow_order::enqueue()) => {}
        () = flow.signal(GO) => {}
    }
}

async fn a_failed_compensation_of_an_abandoned_child_is_a_dead_letter(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let parent = flow_drops_its_order::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.open(1);
    waits_for(&parent, "flow_order, signal go").await;
    let child = fixture.client.handle::<()>(steps(&fixture, parent.id()).await.remove(0).task.unwrap());
    waits_for(&child, "step_note").await;

    parent.signal(GO, ()).await.unwrap();
    parent.result(TIMEOUT).await.unwrap();
    assert!(dead_letter(&fixture, &child).await.ends_with("step `step_gated` failed: not yet"));
    worker.stop().await;
}

#[dtq::task]
async fn flow_fees(flow: &Flow, round: u32, compensates: bool) -> Result<(), TaskError> {
    if compensates {
        flow.compensate(step_note::enqueue("close".into()));
    }
    flow.enqueue(step_note::enqueue(format!("fee {round}")));
    flow.run(step_charge::enqueue(round)).await?;
    flow.enqueue(step_note::enqueue(format!("receipt {round}")));
    flow.continue_as_new(flow_fees::enqueue(round + 1, compensates)).await
}

async fn only_the_compensation_starts_work_after_a_cancellation(w: &World) {
    for compensates in [false, true] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.worker().await;
        let handle = flow_fees::enqueue(1, compensates).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("charging", 1).await;
        fixture.probe.wait_for("fee 1", 1).await;
        handle.cancel("").await.unwrap();
        waits_for(&handle, "its cancelled steps to end").await;
        fixture.probe.open(1);
        fixture.reaches(&handle, Status::Cancelled).await;
        worker.stop().await;

        assert_eq!(["receipt 1", "fee 2", "close"].map(|note| fixture.probe.count(note)), [0, 0, compensates.into()]);
        assert_eq!(
            states(&fixture, &handle, HistoryEventKind::Enqueue).await,
            [HistoryEventState::Done, HistoryEventState::Cancelled]
        );
        assert_eq!(fixture.client.queue("default").stats().await.unwrap().unfinished(), 0);
    }
}

#[dtq::task]
async fn flow_with_receipt(flow: &Flow) -> Result<(), TaskError> {
    flow.run(step_charge::enqueue(1)).await?;
    flow.enqueue(step_note::enqueue("receipt".into()));
    Ok(())
}

async fn an_accepted_cancellation_wins_against_the_last_step_until_a_requeue(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_with_receipt::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("charging", 1).await;
    handle.cancel("").await.unwrap();
    fixture.probe.open(1);
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(states(&fixture, &handle, HistoryEventKind::Enqueue).await, [HistoryEventState::Cancelled]);

    assert_eq!(outcome(requeue_of(&fixture, &handle)).await, ActionOutcome::Done);
    handle.result(TIMEOUT).await.unwrap();
    fixture.probe.wait_for("receipt", 1).await;
    worker.stop().await;
}

on_all_stores! {
    only_the_compensation_starts_work_after_a_cancellation,
    a_failed_compensation_of_an_abandoned_child_is_a_dead_letter,
    a_cancellation_reaches_running_steps_at_any_depth,
    a_forced_cancellation_skips_or_ends_the_compensation,
    a_cancellation_overtakes_a_backlog_and_a_pause,
    no_step_outlives_its_workflow_whatever_ends_it,
    an_accepted_cancellation_wins_against_the_last_step_until_a_requeue,
}
