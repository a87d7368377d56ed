//! A requeue ships no refunded order unless it is forced.

use dtq::store::ActionOutcome;
use dtq::types::UniqueMode;

use crate::*;

#[dtq::task]
async fn step_refund(#[state] probe: &Probe) {
    probe.note("refund");
}

/// Pays, fails to ship, and refunds.
#[dtq::task]
async fn flow_refunded(flow: &Flow, order: u32, is_detached: bool) -> Result<u32, TaskError> {
    flow.run(step_pay::enqueue(order)).await?;
    let shipped = flow.run(step_gated::enqueue(1)).await;
    if shipped.is_err() && is_detached {
        flow.enqueue(step_refund::enqueue());
    } else if shipped.is_err() {
        flow.run(step_refund::enqueue()).await?;
    }
    Ok(shipped?)
}

#[dtq::task]
async fn flow_with_refunded_child(flow: &Flow) -> Result<u32, TaskError> {
    Ok(flow.run(flow_refunded::enqueue(3, false)).await?)
}

async fn a_refund_needs_force_wherever_it_ran(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handles = [
        flow_refunded::enqueue(1, false).on(&fixture.client).await.unwrap(),
        flow_refunded::enqueue(2, true).on(&fixture.client).await.unwrap(),
        flow_with_refunded_child::enqueue().on(&fixture.client).await.unwrap(),
    ];
    for handle in &handles {
        let before = fixture.reaches(handle, Status::DeadLettered).await;
        let failed_step = steps(&fixture, handle.id()).await.into_iter().find_map(|step| step.error?.id).unwrap();
        assert_eq!(started(requeue_of(&fixture, handle)).await, ["step_refund"]);
        assert!(!started(requeue_of(&fixture, handle).restart()).await.is_empty());
        let of_step = risk(fixture.client.requeue([failed_step])).await;
        assert!(of_step.contains(&format!("it is a step of workflow {}", handle.id())), "{of_step}");
        assert_eq!(handle.record().await.unwrap(), Some(before));
    }
    let restart = requeue_of(&fixture, &handles[0]).restart();
    assert_eq!(started(restart).await, ["step_gated", "step_pay", "step_refund"]);
    let letters = fixture.client.queue("default").dead_letters();
    assert_eq!(letters.requeue("").await.unwrap().refused.len(), 3);
    assert_eq!(fixture.client.queue("default").audit(None, 10).await.unwrap(), []);

    fixture.probe.wait_for("refund", 3).await;
    fixture.probe.note("opened");
    assert_eq!(letters.force_requeue("paid again by invoice").await.unwrap().done, 3);
    for handle in &handles {
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
    }
    assert_eq!(["pays", "gated 1", "refund"].map(|note| fixture.probe.count(note)), [3, 6, 3]);
    assert!(
        steps(&fixture, handles[0].id()).await.iter().any(|step| step.name == "step_refund"),
        "the history keeps the refund"
    );
    worker.stop().await;
}

async fn force_applies_to_one_requeue(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_refunded::enqueue(1, false).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    assert_eq!(outcome(requeue_of(&fixture, &handle).force()).await, ActionOutcome::Done);
    dead_letter(&fixture, &handle).await;
    assert_eq!(started(requeue_of(&fixture, &handle)).await, ["step_refund"]);

    let entry = fixture.client.queue("default").audit(None, 10).await.unwrap().remove(0);
    assert_eq!(entry.target, format!("{} (force)", handle.id()));
    assert_eq!(entry.task_id().as_ref(), Some(handle.id()));

    // Giving up needs no force, and does not hide the refund from a later requeue.
    assert_eq!(outcome(requeue_of(&fixture, &handle).cancel()).await, ActionOutcome::Done);
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(started(requeue_of(&fixture, &handle)).await, ["step_refund"]);
    assert_eq!(["gated 1", "refund"].map(|note| fixture.probe.count(note)), [2, 2]);
    worker.stop().await;
}

#[dtq::task(max_attempts = 1, on_failure = parcel_lost)]
async fn step_parcel() -> Result<(), TaskError> {
    Err("lost".into())
}

#[dtq::task]
async fn parcel_lost(_failed: FailedTask<step_parcel>) {}

#[dtq::task(on_failure = order_failed)]
async fn flow_with_handlers(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(step_parcel::enqueue()).await?)
}

#[dtq::task]
async fn order_failed(_failed: FailedTask<flow_with_handlers>) {}

async fn on_failure_tasks_are_in_the_history_and_need_force(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_with_handlers::enqueue().on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    worker.stop().await;

    // The records of the step and of both handlers are gone.
    w.advance(24 * HOUR);
    assert_eq!(states(&fixture, &handle, HistoryEventKind::OnFailure).await, [HistoryEventState::Done; 2]);
    assert_eq!(started(requeue_of(&fixture, &handle)).await, ["order_failed", "parcel_lost"]);
}

async fn giving_up_does_not_hide_the_on_failure_task_of_a_workflow_that_never_started(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = flow_with_handlers::enqueue().ttl(HOUR).on(&fixture.client).await.unwrap();
    w.advance(2 * HOUR);
    let worker = fixture.worker().await;
    eventually("the workflow expires", || async { w.status(handle.id()).await.has_failed().then_some(()) }).await;
    assert_eq!(outcome(requeue_of(&fixture, &handle).cancel()).await, ActionOutcome::Done);
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(started(requeue_of(&fixture, &handle)).await, ["order_failed"]);
    worker.stop().await;
}

#[dtq::task]
async fn flow_rejecting(flow: &Flow) -> Result<(), TaskError> {
    flow.run(flow_pay::enqueue(1)).await?;
    Err("rejected".into())
}

async fn a_restart_does_not_silently_skip_the_payment_of_a_child(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_rejecting::enqueue().on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    worker.stop().await;

    let both = requeue_of(&fixture, &handle).restart().cancel();
    assert!(matches!(both.send("").await, Err(dtq::admin::RequeueError::ConflictingOptions)));
    w.advance(2 * HOUR);
    let risk = risk(requeue_of(&fixture, &handle).restart()).await;
    assert!(risk.contains("`flow_pay`") && risk.contains("one whose key is still taken"), "{risk}");
}

async fn a_lost_child_is_not_taken_for_harmless(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let parent = flow_with_second_carrier::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&parent, "flow_with_failing_refund").await;
    let child = fixture.client.handle::<u32>(task_of_step(&fixture, parent.id(), 0).await);
    fixture.reaches(&child, Status::Waiting).await;
    parent.cancel("").await.unwrap();
    fixture.reaches(&parent, Status::Cancelled).await;
    worker.stop().await;

    fixture.client.purge_dead_letter(child.id(), "").await.unwrap();
    assert!(risk(requeue_of(&fixture, &parent)).await.contains("`flow_with_failing_refund` is gone"));
}

#[dtq::task]
async fn flow_failing_after_its_refund(flow: &Flow) -> Result<u32, TaskError> {
    if flow.run(step_gated::enqueue(1)).await.is_err() {
        flow.run(step_refund::enqueue()).await?;
    }
    Ok(flow.run(step_gated::enqueue(3)).await?)
}

async fn a_later_failure_does_not_hide_a_refund(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_failing_after_its_refund::enqueue().on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    assert_eq!(started(requeue_of(&fixture, &handle).restart()).await, ["step_gated", "step_refund"]);

    fixture.probe.note("opened");
    assert_eq!(outcome(requeue_of(&fixture, &handle)).await, ActionOutcome::Done);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 3);
    assert_eq!(["gated 1", "refund"].map(|note| fixture.probe.count(note)), [1, 1]);
    worker.stop().await;
}

async fn a_task_whose_failure_a_workflow_has_shared_is_not_taken_for_harmless(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let owner = step_pay::enqueue(13).on(&fixture.client).await.unwrap();
    fixture.reaches(&owner, Status::DeadLettered).await;
    let workflow = flow_pay::enqueue(13).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &workflow).await;
    worker.stop().await;

    assert!(risk(requeue_of(&fixture, &owner)).await.contains("a workflow has shared `step_pay`"));
    fixture.client.queue("default").dead_letters().requeue("").await.unwrap();
    assert_eq!(w.status(owner.id()).await, Status::DeadLettered);
}

async fn a_step_that_another_workflow_has_shared_needs_force(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let creator = flow_pay::enqueue(13).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &creator).await;
    let sharer = flow_pay::enqueue(13).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &sharer).await;
    for workflow in [&creator, &sharer] {
        assert!(risk(requeue_of(&fixture, workflow)).await.contains("a workflow has shared `step_pay`"));
    }
    worker.stop().await;
}

#[dtq::task]
async fn flow_refunded_earlier(flow: &Flow, is_refunded: bool) -> Result<u32, TaskError> {
    if !is_refunded {
        flow.run(step_refund::enqueue()).await?;
        return flow.continue_as_new(flow_refunded_earlier::enqueue(true)).await;
    }
    Err("fails before it starts a task".into())
}

async fn a_restart_in_a_later_round_needs_force(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_refunded_earlier::enqueue(false).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    assert!(risk(requeue_of(&fixture, &handle).restart()).await.contains("its earlier rounds"));
    worker.stop().await;
}

/// Fails to ship, refunds, and then fails in its final step.
#[dtq::task]
async fn flow_refunded_and_archived(flow: &Flow) -> Result<u32, TaskError> {
    flow.finally(step_gated::enqueue(3));
    let shipped = flow.run(step_gated::enqueue(1)).await;
    if shipped.is_err() {
        flow.run(step_refund::enqueue()).await?;
    }
    Ok(shipped?)
}

#[dtq::task]
async fn flow_with_archived_child(flow: &Flow) -> Result<u32, TaskError> {
    Ok(flow.run(flow_refunded_and_archived::enqueue()).await?)
}

async fn the_failed_final_step_of_a_child_does_not_hide_its_refund(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let parent = flow_with_archived_child::enqueue().on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &parent).await;
    let child = task_of_step(&fixture, parent.id(), 0).await;
    worker.stop().await;
    let refusal = outcome(requeue_of(&fixture, &parent)).await.to_string();
    assert!(refusal.contains(&format!("`requeue {child}`")), "{refusal}");

    // Of the two dead letters, only the child is requeued.
    fixture.probe.note("opened");
    requeue(&fixture).await;
    assert!(risk(requeue_of(&fixture, &parent)).await.contains(&format!("{child} has not ended")));

    let worker = fixture.worker().await;
    eventually("the child fails again", || async { w.status(&child).await.is_unsuccessful().then_some(()) }).await;
    assert_eq!(started(requeue_of(&fixture, &parent)).await, ["step_gated", "step_refund"]);
    assert_eq!(["gated 1", "refund", "gated 3"].map(|note| fixture.probe.count(note)), [1, 1, 2]);
    worker.stop().await;
}

#[dtq::task]
async fn flow_unique_order(flow: &Flow) -> Result<u32, TaskError> {
    flow.run(step_pay::enqueue(1)).await?;
    flow.signal(GO).await;
    let shipped = flow.run(step_gated::enqueue(1)).await;
    if shipped.is_err() {
        flow.run(step_refund::enqueue()).await?;
    }
    Ok(shipped?)
}

fn unique_order() -> Call<flow_unique_order> {
    flow_unique_order::enqueue().unique("order").unique_mode(UniqueMode::UntilFinished)
}

#[dtq::task]
async fn flow_sharing_an_order(flow: &Flow) -> Result<u32, TaskError> {
    Ok(flow.run(unique_order()).await?)
}

async fn a_failed_child_of_another_caller_needs_force(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let order = unique_order().on(&fixture.client).await.unwrap();
    waits_for(&order, "signal go").await;
    let sharing = flow_sharing_an_order::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&sharing, "flow_unique_order").await;
    order.signal(GO, ()).await.unwrap();
    dead_letter(&fixture, &sharing).await;

    let risk = risk(requeue_of(&fixture, &sharing)).await;
    assert!(risk.contains(&format!("its child workflow {}", order.id())), "{risk}");
    worker.stop().await;
}

#[dtq::task(max_attempts = 1)]
async fn step_unconfirmed_refund() -> Result<(), TaskError> {
    Err("the money is sent, but the bank has not replied".into())
}

/// Refunds only when a second step has ended, while a third one is still open.
#[dtq::task]
async fn flow_refunded_late(flow: &Flow) -> Result<u32, TaskError> {
    let survey = async { Ok::<_, TaskError>(flow.run(step_note::enqueue("survey".into()).queue("unread")).await?) };
    let order = async {
        let (shipped, invoiced) = tokio::join!(flow.run(step_gated::enqueue(1)), flow.run(step_wait::enqueue()));
        invoiced?;
        if shipped.is_err() {
            flow.run(step_unconfirmed_refund::enqueue()).await?;
        }
        Ok::<_, TaskError>(shipped?)
    };
    let (_, shipped) = futures_util::try_join!(survey, order)?;
    Ok(shipped)
}

async fn a_refund_that_has_failed_needs_force(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_refunded_late::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("waits", 1).await;
    let has_failed = || async { steps(&fixture, handle.id()).await.iter().any(|step| step.ended == 1).then_some(()) };
    eventually("the shipment has failed", has_failed).await;
    fixture.probe.open(1);
    dead_letter(&fixture, &handle).await;
    assert_eq!(started(requeue_of(&fixture, &handle)).await, ["step_unconfirmed_refund"]);
    worker.stop().await;
}

/// Refunds before it has awaited the shipment. Its last failure is that of a later step.
#[dtq::task]
async fn flow_refunded_meanwhile(flow: &Flow) -> Result<u32, TaskError> {
    let shipment = flow.run(step_gated::enqueue(1));
    flow.signal(GO).await;
    flow.run(step_refund::enqueue()).await?;
    flow.run(step_gated::enqueue(3)).await?;
    Ok(shipment.await?)
}

async fn a_step_that_was_never_awaited_is_not_repeated_after_a_refund(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_refunded_meanwhile::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("gated 1", 1).await;
    handle.signal(GO, ()).await.unwrap();
    dead_letter(&fixture, &handle).await;
    assert_eq!(started(requeue_of(&fixture, &handle)).await, ["step_gated", "step_refund"]);
    worker.stop().await;
}

#[dtq::task]
async fn flow_fraud_check(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(step_refund::enqueue()).await?)
}

/// Issues a possible refund together with the shipment.
#[dtq::task]
async fn flow_refunded_beside(flow: &Flow, by_child: bool) -> Result<u32, TaskError> {
    let shipment = flow.run(step_gated::enqueue(1));
    if by_child {
        flow.run(flow_fraud_check::enqueue()).await?;
    } else {
        flow.run(step_refund::enqueue().delay(Duration::from_millis(1))).await?;
    }
    Ok(shipment.await?)
}

async fn a_child_or_a_delayed_task_beside_the_failed_step_needs_force(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for (by_child, name) in [(true, "flow_fraud_check"), (false, "step_refund")] {
        let handle = flow_refunded_beside::enqueue(by_child).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("gated 1", if by_child { 1 } else { 2 }).await;
        w.advance(Duration::from_millis(1));
        dead_letter(&fixture, &handle).await;
        assert_eq!(started(requeue_of(&fixture, &handle)).await, [name]);
    }
    worker.stop().await;
}

#[dtq::task]
async fn flow_with_failing_refund(flow: &Flow) -> Result<u32, TaskError> {
    flow.compensate(step_gated::enqueue(1));
    flow.signal(GO).await;
    Ok(0)
}

#[dtq::task]
async fn flow_with_second_carrier(flow: &Flow) -> Result<(), TaskError> {
    if flow.run(flow_with_failing_refund::enqueue()).await.is_err() {
        flow.run(step_note::enqueue("ship".into())).await?;
    }
    Ok(())
}

async fn a_failed_compensation_is_requeued_by_itself_and_not_through_its_parent(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let parent = flow_with_second_carrier::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&parent, "flow_with_failing_refund").await;
    let child = fixture.client.handle::<u32>(task_of_step(&fixture, parent.id(), 0).await);
    fixture.reaches(&child, Status::Waiting).await;
    parent.cancel("").await.unwrap();
    fixture.reaches(&parent, Status::Cancelled).await;
    assert!(outcome(requeue_of(&fixture, &parent)).await.to_string().contains("has not finished its compensations"));

    fixture.probe.note("opened");
    assert_eq!(fixture.client.queue("default").dead_letters().requeue("").await.unwrap().done, 1);
    fixture.reaches(&child, Status::Cancelled).await;
    assert_eq!(["gated 1", "ship"].map(|note| fixture.probe.count(note)), [2, 0]);
    worker.stop().await;
}

#[dtq::task]
async fn flow_with_own_error(flow: &Flow, depth: u32, is_saga: bool) -> Result<(), TaskError> {
    if depth > 0 {
        return Ok(flow.run(flow_with_own_error::enqueue(depth - 1, is_saga)).await?);
    }
    if is_saga {
        flow.compensate(step_note::enqueue("refund".into()));
    }
    flow.run(step_gated::enqueue(2)).await?;
    Err("rejected".into())
}

async fn giving_up_never_creates_a_new_dead_letter(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for (depth, is_saga) in [(1, false), (0, true)] {
        let handle = flow_with_own_error::enqueue(depth, is_saga).on(&fixture.client).await.unwrap();
        dead_letter(&fixture, &handle).await;
        assert_eq!(outcome(requeue_of(&fixture, &handle).cancel()).await, ActionOutcome::Done);
        fixture.reaches(&handle, Status::Cancelled).await;
        assert_eq!(fixture.probe.count("refund"), usize::from(is_saga));
    }
    worker.stop().await;
}

#[dtq::task(max_attempts = 1, on_failure = plain_refund)]
async fn plain_shipment() -> Result<(), TaskError> {
    Err("no parcel".into())
}

#[dtq::task]
async fn plain_refund(_failed: FailedTask<plain_shipment>) {}

async fn a_plain_task_needs_no_force_after_its_failure_handler(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = plain_shipment::enqueue().on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    worker.stop().await;
    let report = fixture.client.queue("default").dead_letters().requeue("").await.unwrap();
    assert_eq!((report.done, report.after_on_failure), (1, 1));
}

#[dtq::task]
async fn flow_ship_or_refund(flow: &Flow, ships: bool) -> Result<(), TaskError> {
    if ships {
        flow.run(step_gated::enqueue(1)).await?;
    } else {
        flow.run(step_refund::enqueue()).await?;
    }
    Ok(())
}

#[dtq::task]
async fn flow_refunded_by_a_sibling(flow: &Flow, is_detached: bool) -> Result<(), TaskError> {
    if is_detached {
        flow.enqueue(flow_ship_or_refund::enqueue(false));
        flow.run(step_gated::enqueue(1)).await?;
    } else {
        for result in flow.run_many(flow_ship_or_refund::enqueue_many([true, false])).await {
            result?;
        }
    }
    Ok(())
}

async fn a_detached_workflow_or_another_child_of_the_same_step_needs_force(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for is_detached in [true, false] {
        let handle = flow_refunded_by_a_sibling::enqueue(is_detached).on(&fixture.client).await.unwrap();
        dead_letter(&fixture, &handle).await;
        assert_eq!(started(requeue_of(&fixture, &handle)).await, ["flow_ship_or_refund"]);
    }
    worker.stop().await;
}

on_all_stores! {
    a_detached_workflow_or_another_child_of_the_same_step_needs_force,
    a_child_or_a_delayed_task_beside_the_failed_step_needs_force,
    giving_up_never_creates_a_new_dead_letter,
    a_step_that_another_workflow_has_shared_needs_force,
    a_restart_in_a_later_round_needs_force,
    the_failed_final_step_of_a_child_does_not_hide_its_refund,
    a_failed_child_of_another_caller_needs_force,
    a_refund_that_has_failed_needs_force,
    a_step_that_was_never_awaited_is_not_repeated_after_a_refund,
    giving_up_does_not_hide_the_on_failure_task_of_a_workflow_that_never_started,
    a_failed_compensation_is_requeued_by_itself_and_not_through_its_parent,
    a_later_failure_does_not_hide_a_refund,
    a_task_whose_failure_a_workflow_has_shared_is_not_taken_for_harmless,
    a_refund_needs_force_wherever_it_ran,
    force_applies_to_one_requeue,
    on_failure_tasks_are_in_the_history_and_need_force,
    a_restart_does_not_silently_skip_the_payment_of_a_child,
    a_lost_child_is_not_taken_for_harmless,
    a_plain_task_needs_no_force_after_its_failure_handler,
}
