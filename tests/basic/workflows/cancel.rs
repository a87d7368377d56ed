//! Cancellation and compensation.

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
    flow.run(step_charge::enqueue(1)).await?;
    dtq::select! {
        shipped = flow.run(step_note::enqueue("ship".into()).delay(HOUR)) => drop(shipped?),
        () = flow.cancelled() => {
            flow.run(step_note::enqueue("refund".into())).await?;
            flow.run(step_gated::enqueue(1)).await?;
            flow.signal(GO).await;
        }
    }
    Ok(())
}

/// Starts an order, and waits until it is charged.
pub(crate) async fn charged_order(fixture: &WorkerFixture<'_>) -> Handle<()> {
    let handle = flow_order::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.open(1);
    waits_for(&handle, "step_note").await;
    handle
}

async fn a_cancelled_workflow_compensates_and_cannot_be_continued(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    fixture.probe.note("opened");
    let handle = charged_order(&fixture).await;
    handle.cancel("changed my mind").await.unwrap();
    waits_for(&handle, "signal go").await;
    handle.signal(GO, ()).await.unwrap();
    let record = fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(record.last_failure().unwrap().message, "changed my mind");

    assert_eq!(unconfirmed(requeue_of(&fixture, &handle)).await, ["ran:step_gated", "ran:step_note"]);
    assert_eq!(["refund", "ship"].map(|note| fixture.probe.count(note)), [1, 0]);
    worker.stop().await;
}

async fn a_step_that_succeeds_after_the_cancellation_is_compensated(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    fixture.probe.note("opened");
    let handle = flow_order::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("charging", 1).await;
    handle.cancel("").await.unwrap();
    waits_for(&handle, "its cancelled steps to end").await;

    fixture.probe.open(1);
    waits_for(&handle, "signal go").await;
    let stats = fixture.client.queue("default").stats().await.unwrap();
    assert_eq!(
        (fixture.probe.count("refund"), stats.delayed + stats.cancelled),
        (1, 0),
        "the shipment was never enqueued"
    );
    worker.stop().await;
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

    let stuck = charged_order(&fixture).await;
    stuck.cancel("").await.unwrap();
    waits_for(&stuck, "signal go").await;
    stuck.force_cancel("").await.unwrap();
    fixture.reaches(&stuck, Status::Cancelled).await;
    worker.stop().await;
}

#[dtq::task(queue = "other")]
async fn flow_fan_out(flow: &Flow) {
    flow.run_many(step_charge::enqueue_many(0..1000)).await;
}

async fn a_cancellation_overtakes_a_backlog_and_a_pause(w: &World) {
    let fixture = WorkerFixture::new(w);
    let config = WorkerFixture::config().queues(["default", "other"].map(queue));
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
    assert_eq!(dead_letter(&fixture, &child).await, "step `step_gated` failed: not yet");
    worker.stop().await;
}

#[dtq::task]
async fn flow_shipment(flow: &Flow) -> Result<(), TaskError> {
    dtq::select! {
        shipped = flow.run(step_fail::enqueue("parcel".into())) => shipped?,
        () = flow.cancelled() => drop(flow.run(step_note::enqueue("refund".into())).await?),
    }
    Ok(())
}

async fn a_cancellation_hides_no_failure_and_a_dead_letter_can_still_compensate(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_shipment::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "step_fail").await;
    w.pause("default").await;
    let shipper = worker_for(&fixture, &["elsewhere"]).await;
    let elsewhere = fixture.client.queue("elsewhere");
    eventually("the shipment fails", || async { (elsewhere.stats().await.unwrap().failed == 1).then_some(()) }).await;
    handle.cancel("").await.unwrap();
    assert_eq!(dead_letter(&fixture, &handle).await, "step `step_fail` failed: no parcel");

    w.resume("default").await;
    fixture.client.requeue([handle.id().clone()]).cancel().send("given up").await.unwrap();
    assert_eq!(fixture.reaches(&handle, Status::Cancelled).await.last_failure().unwrap().message, "given up");
    assert_eq!((fixture.probe.count("refund"), elsewhere.stats().await.unwrap().failed), (1, 1));
    shipper.stop().await;
    worker.stop().await;
}

#[dtq::task]
async fn flow_fees(flow: &Flow, round: u32, compensates: bool) -> Result<(), TaskError> {
    let work = async {
        flow.enqueue(step_note::enqueue(format!("fee {round}")));
        flow.run(step_charge::enqueue(round)).await?;
        flow.enqueue(step_note::enqueue(format!("receipt {round}")));
        flow.continue_as_new(flow_fees::enqueue(round + 1, compensates)).await
    };
    dtq::select! {
        ended = work => ended,
        () = flow.cancelled(), if compensates => Ok(flow.run(step_note::enqueue("close".into())).await.map(drop)?),
    }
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

/// Has two branches that know nothing of the cancellation.
#[dtq::task]
async fn flow_siblings(flow: &Flow) {
    let compensation = async {
        flow.cancelled().await;
        flow.signal(GO).await;
        flow.run(step_note::enqueue("refund".into())).await
    };
    let race = async {
        dtq::select! {
            _ = flow.run(step_note::enqueue("never".into()).delay(1000 * HOUR)) => {}
            _ = compensation => {}
        }
    };
    let shipment = async {
        flow.sleep(HOUR).await;
        flow.enqueue(step_note::enqueue("ship".into()));
    };
    tokio::join!(race, shipment);
}

async fn other_branches_neither_interrupt_a_compensation_nor_go_on(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_siblings::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "step_note").await;
    handle.cancel("").await.unwrap();
    waits_for(&handle, "signal go").await;
    w.advance(2 * HOUR);
    handle.signal(GO, ()).await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(fixture.probe.notes(), ["refund"]);
    assert_eq!(states(&fixture, &handle, HistoryEventKind::Timer).await, [HistoryEventState::Cancelled]);
    worker.stop().await;
}

#[dtq::task(queue = "other")]
async fn flow_nested_sagas(flow: &Flow, depth: u32) -> Result<(), TaskError> {
    let child = match depth {
        0 => flow.run(flow_shipment::enqueue()),
        _ => flow.run(flow_nested_sagas::enqueue(depth - 1)),
    };
    dtq::select! {
        shipped = child => shipped?,
        () = flow.cancelled() => drop(flow.run(step_note::enqueue(format!("undo {depth}"))).await?),
    }
    Ok(())
}

async fn giving_up_on_a_dead_letter_compensates_the_whole_tree(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = worker_for(&fixture, &["default", "other", "elsewhere"]).await;
    let handle = flow_nested_sagas::enqueue(1).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    assert_eq!(outcome(requeue_of(&fixture, &handle).cancel()).await, ActionOutcome::Done);
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(fixture.probe.notes(), ["refund", "undo 0", "undo 1"]);
    assert_eq!(fixture.client.queue("elsewhere").stats().await.unwrap().failed, 1);
    worker.stop().await;
}

#[dtq::task]
async fn flow_with_receipt(flow: &Flow) {
    dtq::select! {
        _ = flow.run(step_charge::enqueue(1)) => flow.enqueue(step_note::enqueue("receipt".into())),
        () = flow.cancelled() => flow.enqueue(step_note::enqueue("apology".into())),
    }
}

async fn a_cancellation_that_comes_too_late_withholds_nothing(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_with_receipt::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("charging", 1).await;
    handle.cancel("").await.unwrap();
    waits_for(&handle, "its cancelled steps to end").await;
    fixture.probe.open(1);
    fixture.reaches(&handle, Status::Succeeded).await;
    fixture.probe.wait_for("receipt", 1).await;
    worker.stop().await;
}

on_all_stores! {
    a_cancellation_that_comes_too_late_withholds_nothing,
    only_the_compensation_starts_work_after_a_cancellation,
    other_branches_neither_interrupt_a_compensation_nor_go_on,
    giving_up_on_a_dead_letter_compensates_the_whole_tree,
    a_failed_compensation_of_an_abandoned_child_is_a_dead_letter,
    a_cancellation_hides_no_failure_and_a_dead_letter_can_still_compensate,
    a_cancellation_reaches_running_steps_at_any_depth,
    a_cancelled_workflow_compensates_and_cannot_be_continued,
    a_step_that_succeeds_after_the_cancellation_is_compensated,
    a_forced_cancellation_skips_or_ends_the_compensation,
    a_cancellation_overtakes_a_backlog_and_a_pause,
    no_step_outlives_its_workflow_whatever_ends_it,
}
