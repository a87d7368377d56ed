//! What a requeue of a workflow repeats.

use dtq::store::ActionOutcome;

use crate::task_keys::flow_pay_all;
use crate::*;

#[dtq::task]
async fn flow_repaired(flow: &Flow) -> Result<u32, TaskError> {
    let paid = flow.run(step_note::enqueue("paid".into())).await?;
    let results = flow.run_many(step_gated::enqueue_many(0..4)).await;
    let sum = results.into_iter().sum::<Result<u32, _>>()?;
    flow.run(step_note::enqueue(format!("{paid} {sum}"))).await?;
    Ok(sum)
}

async fn a_requeued_workflow_repeats_only_the_steps_that_failed(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_repaired::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    fixture.probe.note("opened");
    requeue(&fixture).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 6);
    let times = |note: &str| fixture.probe.count(note);
    assert_eq!((times("paid"), times("gated 0"), times("gated 1"), times("paid! 6")), (1, 1, 2, 1));
    worker.stop().await;
}

#[dtq::task]
async fn flow_unfinished(flow: &Flow) -> Result<(), TaskError> {
    let slow = flow.run(step_wait::enqueue());
    flow.run(step_gated::enqueue(1)).await?;
    Ok(slow.await?)
}

async fn a_requeued_workflow_repeats_the_steps_that_its_failure_cancelled(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_unfinished::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    fixture.probe.note("opened");
    fixture.probe.open(2);
    requeue(&fixture).await;
    handle.result(TIMEOUT).await.unwrap();
    worker.stop().await;
}

#[dtq::task]
async fn flow_with_inner(flow: &Flow) -> Result<u32, TaskError> {
    Ok(flow.run(flow_repaired::enqueue()).await?)
}

async fn a_requeue_continues_the_failed_workflow_within_a_workflow(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_with_inner::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    w.advance(24 * HOUR);
    fixture.probe.note("opened");
    requeue(&fixture).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 6);
    let times = |note: &str| fixture.probe.count(note);
    assert_eq!((times("paid"), times("gated 0"), times("gated 1"), times("paid! 6")), (1, 1, 2, 1));
    worker.stop().await;
}

async fn a_failed_step_that_a_person_has_repeated_counts(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_with_inner::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    let inner = steps(&fixture, handle.id()).await.remove(0).task.unwrap();
    fixture.probe.note("opened");
    fixture.client.requeue([inner.clone()]).force().send("first this").await.unwrap();
    assert_eq!(fixture.client.handle::<u32>(inner).result(TIMEOUT).await.unwrap(), 6);
    w.advance(24 * HOUR);
    requeue(&fixture).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 6);
    let times = |note: &str| fixture.probe.count(note);
    assert_eq!((times("paid"), times("gated 0"), times("gated 1"), times("paid! 6")), (1, 1, 2, 1));
    worker.stop().await;
}

/// Fails in one branch, while the other one continues.
#[dtq::task]
async fn flow_branches(flow: &Flow) -> Result<u32, TaskError> {
    let one = async {
        flow.run(step_note::enqueue("one".into())).await?;
        Ok(flow.run(step_gated::enqueue(2)).await?)
    };
    let other = async { Ok::<_, TaskError>(flow.run(step_gated::enqueue(1)).await?) };
    let (one, other) = futures_util::try_join!(one, other)?;
    Ok(one + other)
}

async fn a_requeue_repeats_the_failure_of_one_branch_whatever_the_other_has_called(w: &World) {
    let fixture = WorkerFixture::new(w);
    // The steps end together, before the workflow continues.
    let handle = flow_branches::enqueue().on(&fixture.client).await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    fixture.reaches(&handle, Status::DeadLettered).await;
    fixture.probe.note("opened");
    // The first branch may have started its second step before the failure arrived.
    assert_eq!(outcome(requeue_of(&fixture, &handle).force()).await, ActionOutcome::Done);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 3);
    assert_eq!((["one", "gated 1", "gated 2"].map(|note| fixture.probe.count(note))), [1, 2, 1]);
    worker.stop().await;
}

#[dtq::task]
async fn flow_stubborn(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(step_stubborn::enqueue()).await?)
}

#[dtq::task]
async fn flow_outer_stubborn(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(flow_stubborn::enqueue()).await?)
}

async fn a_workflow_is_requeued_only_when_its_steps_have_ended(w: &World) {
    let fixture = WorkerFixture::new(w);
    // A step may still run at the end.
    let worker = fixture.worker_with(WorkerFixture::config().drain_timeout(Duration::from_millis(100))).await;
    let requeue = |id: &TaskId| {
        let request = fixture.client.requeue([id.clone()]);
        async move { request.send("").await.unwrap().remove(0) }
    };
    let one = flow_stubborn::enqueue().on(&fixture.client).await.unwrap();
    let outer = flow_outer_stubborn::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("stubborn", 2).await;
    for handle in [&one, &outer] {
        handle.force_cancel("").await.unwrap();
        fixture.reaches(handle, Status::Cancelled).await;
    }
    assert_eq!(requeue(one.id()).await, ActionOutcome::HasSteps);
    // The inner workflow has ended, but not its step.
    let inner_ended = || async { (steps(&fixture, outer.id()).await[0].ended == 1).then_some(()) };
    eventually("the inner workflow ends", inner_ended).await;
    assert_eq!(requeue(outer.id()).await, ActionOutcome::HasSteps);
    fixture.probe.open(2);
    eventually("all has ended", || async {
        (fixture.client.queue("default").stats().await.unwrap().unfinished() == 0).then_some(())
    })
    .await;
    for handle in [&one, &outer] {
        assert_eq!(requeue(handle.id()).await, ActionOutcome::Done);
    }
    fixture.probe.wait_for("stubborn", 4).await;
    for handle in [&one, &outer] {
        handle.force_cancel("").await.unwrap();
    }
    fixture.probe.open(2);
    worker.stop().await;
}

#[dtq::task]
async fn flow_gateway_with_deadline(flow: &Flow) -> Result<(), TaskError> {
    dtq::select! {
        answer = flow.run(step_stubborn::enqueue()) => Ok(answer?),
        () = flow.sleep(HOUR) => Err("the gateway did not answer within an hour".into()),
    }
}

async fn a_deadline_begins_again_after_each_requeue(w: &World) {
    let fixture = WorkerFixture::new(w);
    // A step may still run at the end.
    let worker = fixture.worker_with(WorkerFixture::config().drain_timeout(Duration::from_millis(100))).await;
    let handle = flow_gateway_with_deadline::enqueue().on(&fixture.client).await.unwrap();
    for round in 1..=3 {
        fixture.probe.wait_for("stubborn", round).await;
        fixture.reaches(&handle, Status::Waiting).await;
        w.advance(HOUR + HOUR / 10);
        fixture.reaches(&handle, Status::DeadLettered).await;
        fixture.probe.open(1);
        let ended = || async { (steps(&fixture, handle.id()).await[0].ended == 1).then_some(()) };
        eventually("the step has ended", ended).await;
        requeue(&fixture).await;
    }
    fixture.probe.wait_for("stubborn", 4).await;
    fixture.probe.open(1);
    handle.cancel("").await.unwrap();
    worker.stop().await;
}

#[dtq::task]
async fn flow_gateway(flow: &Flow) -> Result<u32, TaskError> {
    dtq::select! {
        paid = flow.run(step_gated::enqueue(1)) => Ok(paid?),
        () = flow.sleep(HOUR) => Ok(0),
    }
}

async fn a_deadline_does_not_pass_while_the_workflow_is_a_dead_letter(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_gateway::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    w.advance(3 * HOUR);
    fixture.probe.note("opened");
    requeue(&fixture).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
    worker.stop().await;
}

#[dtq::task(max_attempts = 1)]
async fn step_ship(#[state] probe: &Probe, order: u32, street: String) -> Result<String, TaskError> {
    probe.note("ships");
    if street.is_empty() { Err("no street".into()) } else { Ok(format!("{order} to {street}")) }
}

#[dtq::task]
async fn flow_address(flow: &Flow, order: u32, street: String) -> Result<String, TaskError> {
    flow.run(step_note::enqueue(format!("charge {order}"))).await?;
    let parcel = flow.run(step_ship::enqueue(order, street)).await?;
    Ok(flow.run(step_note::enqueue(parcel)).await?)
}

async fn new_arguments_need_a_restart(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_address::enqueue(17, String::new()).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    let requeue = requeue_of(&fixture, &handle).arguments(r#"{"order":17,"street":"Elm St"}"#);
    assert!(outcome(requeue.clone().force()).await.to_string().contains("need `requeue --restart`"));
    assert_eq!(started(requeue.clone().restart()).await, ["step_note", "step_ship"]);
    assert_eq!(handle.record().await.unwrap().unwrap().requeued, None);

    assert_eq!(outcome(requeue.restart().force()).await, ActionOutcome::Done);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "17 to Elm St!");
    assert_eq!((fixture.probe.count("charge 17"), fixture.probe.count("ships")), (2, 2));
    worker.stop().await;
}

async fn corrected_arguments_have_their_own_key(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    assert_eq!(step_pay::enqueue(18).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap(), 18);
    let handle = flow_pay::enqueue(13).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    fixture
        .client
        .requeue([handle.id().clone()])
        .arguments(r#"{"order":18}"#)
        .restart()
        .force()
        .send("")
        .await
        .unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 18);
    assert_eq!(fixture.probe.count("pays"), 2);
    worker.stop().await;
}

#[dtq::task(max_attempts = 1)]
async fn step_fail_once(#[state] probe: &Probe) -> Result<(), TaskError> {
    probe.note("step");
    if probe.count("step") == 1 { Err("the first call fails".into()) } else { Ok(()) }
}

#[dtq::task]
async fn flow_with_its_step_in_one_queue(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(step_fail_once::enqueue()).await?)
}

async fn a_bulk_requeue_leaves_failed_steps_to_their_workflow(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_with_its_step_in_one_queue::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;

    w.pause("default").await;
    let report =
        fixture.client.queue("default").dead_letters().status(Status::Failed).requeue("repaired").await.unwrap();
    assert_eq!((report.done, report.skipped_steps), (1, 1));
    w.resume("default").await;
    fixture.reaches(&handle, Status::Succeeded).await;
    assert_eq!(w.dead_letters().await, []);
    worker.stop().await;
}

#[dtq::task]
async fn flow_joined(flow: &Flow) -> Result<u32, TaskError> {
    let b_then_c = async {
        flow.signal(GO).await;
        flow.run(step_note::enqueue("b".into())).await?;
        flow.run(step_note::enqueue("c".into())).await
    };
    let (a, c) = tokio::join!(flow.run(step_gated::enqueue(1)), b_then_c);
    c?;
    Ok(a?)
}

async fn a_failure_is_repeated_although_another_branch_went_on(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_joined::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "signal go").await;
    handle.signal(GO, ()).await.unwrap();
    dead_letter(&fixture, &handle).await;

    fixture.probe.note("opened");
    outcome(requeue_of(&fixture, &handle).force()).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
    assert_eq!(["gated 1", "b", "c"].map(|note| fixture.probe.count(note)), [2, 1, 1]);
    worker.stop().await;
}

#[dtq::task]
async fn flow_delayed(flow: &Flow) -> Result<String, TaskError> {
    Ok(flow.run(step_note::enqueue("late".into()).delay(HOUR).idempotency_key("late")).await?)
}

async fn a_reopened_step_keeps_its_delay(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_delayed::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "step_note").await;
    handle.cancel("").await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;

    fixture.client.requeue([handle.id().clone()]).send("").await.unwrap();
    waits_for(&handle, "step_note").await;
    let step = steps(&fixture, handle.id()).await.remove(0).task.unwrap();
    assert_eq!(w.status(&step).await, Status::Delayed);
    w.advance(HOUR + HOUR / 10);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "late!");
    worker.stop().await;
}

/// Handles a failure, and sends an email much later.
#[dtq::task]
async fn flow_mail_between(flow: &Flow) -> Result<u32, TaskError> {
    let _ = flow.run(step_gated::enqueue(1)).await;
    flow.signal(GO).await;
    flow.enqueue(step_note::enqueue("mail".into()));
    flow.signal(GO).await;
    Err("broken".into())
}

async fn a_requeue_repeats_no_detached_task_that_followed_later(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_mail_between::enqueue().on(&fixture.client).await.unwrap();
    handle.signal(GO, ()).await.unwrap();
    handle.signal(GO, ()).await.unwrap();
    dead_letter(&fixture, &handle).await;

    assert_eq!(started(requeue_of(&fixture, &handle)).await, ["step_note"]);
    assert_eq!(fixture.probe.count("gated 1"), 1);
    worker.stop().await;
}

async fn a_succeeded_workflow_runs_from_the_beginning(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_chain::enqueue("a".into()).on(&fixture.client).await.unwrap();
    handle.result(TIMEOUT).await.unwrap();
    fixture.client.requeue([handle.id().clone()]).include_succeeded().force().send("").await.unwrap();
    fixture.probe.wait_for("a 1! 2", 2).await;
    worker.stop().await;
}

#[dtq::task]
async fn flow_months(flow: &Flow, month: u32) -> Result<u32, TaskError> {
    flow.run(step_gated::enqueue(month)).await?;
    if month == 5 {
        Ok(month)
    } else {
        flow.continue_as_new(flow_months::enqueue(if month == 4 { 5 } else { month + 2 })).await
    }
}

#[dtq::task]
async fn flow_contract(flow: &Flow) -> Result<u32, TaskError> {
    Ok(flow.run(flow_months::enqueue(0)).await?)
}

async fn a_child_that_has_continued_as_new_is_not_rewound(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_contract::enqueue().on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    fixture.probe.note("opened");
    requeue(&fixture).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 5);
    assert_eq!(fixture.probe.notes(), ["gated 0", "gated 2", "gated 4", "gated 5", "opened", "gated 5"]);
    worker.stop().await;
}

/// Enqueues a task in the activation that handles a failure.
#[dtq::task]
async fn flow_payout(flow: &Flow) -> Result<(), TaskError> {
    let _ = flow.run(step_gated::enqueue(1)).await;
    flow.enqueue(step_note::enqueue("payout".into()).delay(1000 * HOUR));
    dtq::select! {
        () = flow.signal(GO) => Ok(()),
        () = flow.sleep(HOUR) => Err("too late".into()),
    }
}

async fn a_handled_failure_with_a_detached_task_stays_closed_if_something_else_ended_the_workflow(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_payout::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "signal go").await;
    handle.cancel("").await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;
    fixture.client.requeue([handle.id().clone()]).send("").await.unwrap();
    waits_for(&handle, "signal go").await;

    w.advance(2 * HOUR);
    dead_letter(&fixture, &handle).await;
    requeue(&fixture).await;
    waits_for(&handle, "signal go").await;
    assert_eq!(
        (fixture.probe.count("gated 1"), fixture.client.queue("default").stats().await.unwrap().delayed),
        (1, 1)
    );
    worker.stop().await;
}

/// Ignores one failure, and then runs ten steps in parallel, of which five fail.
#[dtq::task]
async fn flow_side_by_side(flow: &Flow) -> Result<u32, TaskError> {
    let _ = tokio::join!(flow.run(step_gated::enqueue(11)), flow.run(step_gated::enqueue(12)));
    let results = futures_util::future::join_all((0..10).map(|n| flow.run(step_gated::enqueue(n)))).await;
    Ok(results.into_iter().sum::<Result<u32, _>>()?)
}

async fn the_failures_of_parallel_branches_are_taken_back_together(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_side_by_side::enqueue().on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    fixture.probe.note("opened");
    requeue(&fixture).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 45);
    assert_eq!(["gated 11", "gated 1", "gated 2", "gated 9"].map(|note| fixture.probe.count(note)), [1, 2, 1, 2]);
    worker.stop().await;
}

async fn a_requeue_and_a_restart_repeat_a_failed_step_that_owns_its_key(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_pay_all::enqueue(vec![13, 2, 13]).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    assert_eq!(outcome(requeue_of(&fixture, &handle).force()).await, ActionOutcome::Done);
    dead_letter(&fixture, &handle).await;
    assert_eq!(fixture.probe.count("pays"), 3);

    fixture.client.requeue([handle.id().clone()]).restart().force().send("").await.unwrap();
    dead_letter(&fixture, &handle).await;
    assert_eq!(fixture.probe.count("pays"), 4, "the task that has succeeded keeps its key");
    worker.stop().await;
}

on_all_stores! {
    a_child_that_has_continued_as_new_is_not_rewound,
    a_handled_failure_with_a_detached_task_stays_closed_if_something_else_ended_the_workflow,
    a_requeued_workflow_repeats_only_the_steps_that_failed,
    a_requeued_workflow_repeats_the_steps_that_its_failure_cancelled,
    a_requeue_continues_the_failed_workflow_within_a_workflow,
    a_failed_step_that_a_person_has_repeated_counts,
    a_requeue_repeats_the_failure_of_one_branch_whatever_the_other_has_called,
    a_workflow_is_requeued_only_when_its_steps_have_ended,
    a_deadline_begins_again_after_each_requeue,
    a_deadline_does_not_pass_while_the_workflow_is_a_dead_letter,
    new_arguments_need_a_restart,
    corrected_arguments_have_their_own_key,
    a_bulk_requeue_leaves_failed_steps_to_their_workflow,
    the_failures_of_parallel_branches_are_taken_back_together,
    a_failure_is_repeated_although_another_branch_went_on,
    a_reopened_step_keeps_its_delay,
    a_requeue_repeats_no_detached_task_that_followed_later,
    a_succeeded_workflow_runs_from_the_beginning,
    a_requeue_and_a_restart_repeat_a_failed_step_that_owns_its_key,
}
