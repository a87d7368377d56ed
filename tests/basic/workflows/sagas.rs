//! Compensations, pivots and final steps.

use HistoryEventState::{Done, Failed, InDoubt, Pending, Skipped};

use super::*;

const GRACE: Duration = Duration::from_millis(10);

fn note(what: impl Into<String>) -> Call<step_note> {
    step_note::enqueue(what.into())
}

/// Ignores its cancellation until the test opens the gate. Fails if the test has noted `broken`.
#[dtq::task(max_attempts = 1)]
async fn step_slow(ctx: &Context, #[state] probe: &Probe, what: String) -> Result<String, TaskError> {
    probe.note(&what);
    let outlasts_grace = async {
        ctx.cancelled().await;
        tokio::time::sleep(10 * GRACE).await;
        ctx.log("has outlasted the grace period");
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = probe.gate() => {}
        () = outlasts_grace => {}
    }
    if probe.count("broken") > 0 { Err(TaskError::permanent("broken")) } else { Ok(what) }
}

fn slow(what: &str) -> Call<step_slow> {
    step_slow::enqueue(what.to_owned())
}

/// Requests a cancellation, and waits until the workflow waits for something.
async fn cancel_until<T>(handle: &Handle<T>, what: &str) {
    assert_eq!(handle.cancel("withdrawn").await.unwrap(), ActionOutcome::Requested);
    waits_for(handle, what).await;
}

#[dtq::task]
async fn saga_order(flow: &Flow, ships_from: String) -> Result<(), TaskError> {
    flow.finally(note("archive"));
    flow.run(note("reserve")).compensate(note("release")).await?;
    flow.run(slow("charge")).compensate_with(|payment| note(format!("refund {payment}"))).await?;
    flow.progress(0.5, "paid");
    flow.run(slow("ship").queue(ships_from)).pivot().await?;
    flow.signal(GO).await;
    flow.run(step_gated::enqueue(1)).await?;
    Ok(())
}

/// Starts an order, and waits until it is being charged.
async fn charging(fixture: &WorkerFixture<'_>, ships_from: &str) -> Handle<()> {
    let handle = saga_order::enqueue(ships_from.into()).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("charge", 1).await;
    handle
}

async fn shipping(fixture: &WorkerFixture<'_>) -> Handle<()> {
    let handle = charging(fixture, "default").await;
    fixture.probe.open(1);
    fixture.probe.wait_for("ship", 1).await;
    handle
}

async fn a_late_success_is_undone_and_the_workflow_never_resumes(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().cancel_grace(GRACE)).await;
    let handle = charging(&fixture, "default").await;
    cancel_until(&handle, "the result of step_slow, to undo it").await;
    let charge = task_of_step(&fixture, handle.id(), 1).await;
    assert!(!w.record(&charge).await.cancel_requested);
    fixture.client.cancel(&charge, "").await.unwrap();
    eventually("the grace period has passed", || async { w.record(&charge).await.log.pop() }).await;
    fixture.probe.open(1);
    assert_eq!(fixture.reaches(&handle, Status::Cancelled).await.last_failure().unwrap().message, "withdrawn");
    assert_eq!(fixture.probe.notes(), ["reserve", "charge", "refund charge", "release", "archive"]);

    assert!(outcome(requeue_of(&fixture, &handle).force()).await.to_string().contains("cannot resume"));
    let restart = requeue_of(&fixture, &handle).restart();
    assert_eq!(started(restart.clone()).await, ["step_note", "step_slow"]);
    assert_eq!(outcome(restart.force()).await, ActionOutcome::Done);
    fixture.probe.wait_for("charge", 2).await;
    fixture.probe.open(2);
    worker.stop().await;
}

async fn a_failed_step_has_no_result_to_undo(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = charging(&fixture, "default").await;
    fixture.probe.note("broken");
    fixture.probe.open(1);
    assert_eq!(dead_letter(&fixture, &handle).await, "step `step_slow` failed: broken");
    assert_eq!(fixture.probe.notes(), ["reserve", "charge", "broken", "release", "archive"]);
    worker.stop().await;
}

async fn the_history_lists_cleanups_last_although_the_clock_was_set_back(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = charging(&fixture, "default").await;
    w.set_back(Duration::from_secs(60));
    fixture.probe.note("broken");
    fixture.probe.open(1);
    dead_letter(&fixture, &handle).await;
    let events = fixture.client.history(handle.id()).await.unwrap().events;
    let kinds = Vec::from_iter(events.iter().map(|event| event.kind.as_str()));
    assert_eq!(kinds, ["step", "step", "compensation", "finally"]);
    worker.stop().await;
}

async fn a_pivot_that_has_not_started_is_cancelled(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = charging(&fixture, "unread").await;
    fixture.probe.open(1);
    let progress = eventually("it is paid", || async { handle.record().await.unwrap()?.progress }).await;
    assert_eq!(progress.message, "paid");
    assert_eq!(states(&fixture, &handle, HistoryEventKind::Compensation).await, [Pending; 2]);

    handle.cancel("").await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(states(&fixture, &handle, HistoryEventKind::Compensation).await, [Done; 2]);
    cancelled_unread(&fixture, 1).await;
    worker.stop().await;
}

async fn a_cancellation_waits_for_a_pivot_that_then_fails(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = shipping(&fixture).await;
    cancel_until(&handle, "its pivot to end").await;
    let pivot = task_of_step(&fixture, handle.id(), 2).await;
    assert_eq!(fixture.client.cancel(&pivot, "").await.unwrap(), ActionOutcome::Protected);
    assert!(!w.record(&pivot).await.cancel_requested);

    fixture.probe.note("broken");
    fixture.probe.open(1);
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(fixture.probe.notes()[4..], ["refund charge", "release", "archive"]);
    worker.stop().await;
}

async fn after_its_pivot_a_workflow_only_goes_forward(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = shipping(&fixture).await;
    cancel_until(&handle, "its pivot to end").await;
    fixture.probe.open(1);
    waits_for(&handle, "signal go").await;
    assert_eq!(handle.cancel("").await.unwrap(), ActionOutcome::TooLate);
    assert_eq!(states(&fixture, &handle, HistoryEventKind::Cancellation).await, [Failed]);

    handle.signal(GO, ()).await.unwrap();
    dead_letter(&fixture, &handle).await;
    let requeue = requeue_of(&fixture, &handle);
    assert_eq!(outcome(requeue.clone().cancel()).await, ActionOutcome::TooLate);
    assert_eq!(started(requeue.clone()).await, ["step_note"], "its final step has run");
    fixture.probe.note("opened");
    assert_eq!(outcome(requeue.force()).await, ActionOutcome::Done);
    handle.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.notes()[3..], ["gated 1", "archive", "opened", "gated 1", "archive"]);
    worker.stop().await;
}

#[dtq::task]
async fn saga_with_child_as_pivot(flow: &Flow) -> Result<(), TaskError> {
    flow.compensate(note("undo"));
    Ok(flow.run(saga_order::enqueue("default".into())).pivot().await?)
}

async fn a_child_that_fails_after_its_own_pivot_has_passed_that_of_its_parent(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let parent = saga_with_child_as_pivot::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.open(2);
    fixture.probe.wait_for("ship", 1).await;
    fixture.client.signal(&task_of_step(&fixture, parent.id(), 0).await, GO, ()).await.unwrap();
    dead_letter(&fixture, &parent).await;
    assert_eq!(fixture.probe.count("undo"), 0);
    assert_eq!(outcome(requeue_of(&fixture, &parent).cancel()).await, ActionOutcome::TooLate);
    worker.stop().await;
}

/// One branch ignores the error of an optional step, and then ships.
#[dtq::task]
async fn saga_branches(flow: &Flow) {
    let shipment = async {
        let _ = flow.run(step_wait::enqueue()).compensate(note("unwrap")).await;
        flow.run(note("ship")).await
    };
    let never = flow.run(note("never").queue("unread")).compensate(note("not needed"));
    let _ = tokio::join!(flow.run(note("charge")).compensate(note("refund")), shipment, never);
}

async fn no_branch_goes_forward_and_only_started_steps_are_undone(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_branches::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("charge", 1).await;
    fixture.probe.wait_for("waits", 1).await;
    handle.cancel("").await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;
    // The refund is in another branch, so it can come at any point.
    let (refunds, others): (Vec<_>, Vec<_>) =
        fixture.probe.notes().into_iter().skip(2).partition(|note| note == "refund");
    assert_eq!(refunds.len(), 1);
    assert_eq!(others, ["cancelled", "unwrap"]);
    worker.stop().await;
}

#[dtq::task]
async fn saga_rounds(flow: &Flow, round: u32) -> Result<(), TaskError> {
    flow.compensate(note(format!("close {round}")));
    let lock = flow.run(slow("lock")).compensate(note(format!("undo {round}"))).await?;
    flow.finally(slow(&format!("un{lock}")));
    flow.continue_as_new(saga_rounds::enqueue(round + 1)).await
}

async fn a_cancellation_undoes_one_round_or_the_next(w: &World) {
    for (is_between, expected) in [(false, "lock, unlock, undo 1, close 1"), (true, "lock, unlock, close 2")] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.worker().await;
        let handle = saga_rounds::enqueue(1).on(&fixture.client).await.unwrap();
        fixture.probe.open(is_between.into());
        fixture.probe.wait_for(if is_between { "unlock" } else { "lock" }, 1).await;
        assert_eq!(handle.cancel("").await.unwrap(), ActionOutcome::Requested);
        fixture.probe.open(2);
        fixture.reaches(&handle, Status::Cancelled).await;
        assert_eq!(fixture.probe.notes().join(", "), expected);
        worker.stop().await;
    }
}

#[dtq::task]
async fn saga_valve(flow: &Flow) -> u32 {
    flow.finally(slow("close"));
    7
}

async fn a_result_waits_for_the_final_step_which_no_cancellation_stops(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_valve::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "the final step step_slow").await;
    assert_eq!(handle.cancel("").await.unwrap(), ActionOutcome::TooLate);
    fixture.probe.wait_for("close", 1).await;
    let report = fixture.client.queue("default").tasks().cancel("").await.unwrap();
    assert_eq!((report.done, report.requested, report.need_force), (0, 0, 2));
    fixture.probe.open(1);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 7);
    worker.stop().await;
}

#[dtq::task(dead_letter = false)]
async fn saga_many(flow: &Flow) -> Result<(), TaskError> {
    flow.finally(note("archive"));
    let undo = |number| note(format!("undo {number}"));
    flow.run_many(step_gated::enqueue_many([10, 11])).compensate_with(undo).await;
    let both = step_note::enqueue_many(["a", "b"].map(String::from));
    flow.run_many(both).compensate(step_gated::enqueue_many([2, 3])).await;
    Err("rejected".into())
}

async fn a_requeue_continues_the_undoing_where_it_has_failed(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_many::enqueue().on(&fixture.client).await.unwrap();
    let error = dead_letter(&fixture, &handle).await;
    let unanswered = task_of_step(&fixture, handle.id(), 0).await;
    assert_eq!(
        error,
        format!(
            "it still has to undo `step_note` with `step_gated`, undo `step_gated` with `step_note`, and `step_gated` \
             ({unanswered}) may have had an effect; requeue it to continue once this is fixed: step `step_gated` \
             failed: not yet (the workflow's own error: rejected)"
        )
    );
    assert_eq!(states(&fixture, &handle, HistoryEventKind::Compensation).await, [Failed, Pending]);
    let counts = || ["gated 2", "gated 3", "undo 10", "undo 11", "archive"].map(|note| fixture.probe.count(note));
    assert_eq!(counts(), [1, 1, 0, 0, 1]);

    fixture.probe.note("opened");
    requeue(&fixture).await;
    assert!(dead_letter(&fixture, &handle).await.contains("undo any effect by hand"));
    assert_eq!(counts(), [1, 2, 1, 0, 1]);
    worker.stop().await;
}

#[dtq::task]
async fn saga_race(flow: &Flow, is_invalid: bool) -> Result<(), TaskError> {
    dtq::select! {
        _ = flow.run(slow("charge")).compensate_with(|_| note("refund")) => {}
        () = flow.signal(GO) => {}
    }
    if is_invalid {
        flow.run(note("never").queue("no such queue")).await?;
    }
    Err("too slow".into())
}

async fn an_error_and_an_invalid_call_undo_a_step_that_lost_a_race(w: &World) {
    for (is_invalid, error) in [(false, "too slow"), (true, "no such queue")] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.worker().await;
        let handle = saga_race::enqueue(is_invalid).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("charge", 1).await;
        handle.signal(GO, ()).await.unwrap();
        waits_for(&handle, "the result of step_slow, to undo it").await;
        fixture.probe.open(1);
        assert!(dead_letter(&fixture, &handle).await.contains(error));
        assert_eq!(fixture.probe.notes(), ["charge", "refund"]);
        worker.stop().await;
    }
}

#[dtq::task]
async fn saga_keyed(flow: &Flow) -> Result<(), TaskError> {
    flow.run(step_pay::enqueue(1)).compensate(step_pay::enqueue(2)).await?;
    flow.signal(GO).await;
    Err("rejected".into())
}

async fn an_undoable_step_is_not_shared_and_a_restart_repeats_it(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let owner = saga_keyed::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&owner, "signal go").await;
    let twin = saga_keyed::enqueue().on(&fixture.client).await.unwrap();
    let plain = flow_pay::enqueue(1).on(&fixture.client).await.unwrap();
    assert!(dead_letter(&fixture, &twin).await.contains("cannot be shared"));
    assert!(dead_letter(&fixture, &plain).await.contains("cannot be shared"));
    assert_eq!(fixture.probe.count("pays"), 1);

    owner.signal(GO, ()).await.unwrap();
    dead_letter(&fixture, &owner).await;
    assert_eq!(outcome(requeue_of(&fixture, &owner).restart().force()).await, ActionOutcome::Done);
    owner.signal(GO, ()).await.unwrap();
    dead_letter(&fixture, &owner).await;
    assert_eq!(fixture.probe.count("pays"), 4);
    worker.stop().await;
}

#[dtq::task(queue = "other")]
async fn saga_nested(flow: &Flow, depth: u32) -> Result<(), TaskError> {
    let child = || flow.run(saga_nested::enqueue(depth - 1));
    match depth {
        0 => Err("rejected".into()),
        1 | 2 => Ok(child().compensate(note(format!("undo {depth}"))).await?),
        _ => Ok(child().await?),
    }
}

async fn children_are_undone_first_and_do_not_resume_through_their_parent(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = worker_for(&fixture, &["default", "other"]).await;
    let handle = saga_nested::enqueue(3).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    assert_eq!(fixture.probe.notes(), ["undo 1", "undo 2"]);
    assert!(
        outcome(requeue_of(&fixture, &handle)).await.to_string().contains(" --restart`, and requeue this workflow")
    );
    worker.stop().await;
}

#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
enum Plot {
    GivesUpOnItsPivot,
    LeavesItsPivotBehind,
    Loops,
    Waits,
    CannotRefund,
    CannotClose,
    MakesAnInvalidCall,
    HasAnInvalidRefund,
    ReturnsTooMuch,
    RefundsByKey,
}

#[dtq::task]
async fn saga_child(flow: &Flow, plot: Plot) -> Result<String, TaskError> {
    let invalid = || note("never").queue("no such queue");
    match plot {
        Plot::GivesUpOnItsPivot | Plot::LeavesItsPivotBehind => dtq::select! {
            _ = flow.run(slow("ship")).pivot() => {}
            () = flow.signal(GO) => {}
        },
        Plot::Loops => {
            flow.run(note("bill")).pivot().await?;
            flow.signal(GO).await;
        }
        Plot::Waits => {
            flow.compensate(note("refund"));
            flow.signal(GO).await;
        }
        Plot::CannotRefund => flow.compensate(step_gated::enqueue(1)),
        Plot::CannotClose => flow.finally(slow("close")),
        Plot::MakesAnInvalidCall => {
            flow.run(note("charge")).await?;
            flow.finally(note("close"));
            flow.run(invalid()).await?;
        }
        Plot::HasAnInvalidRefund => {
            flow.finally(note("close"));
            flow.run(note("charge")).compensate_with(move |_| invalid()).await?;
        }
        Plot::ReturnsTooMuch => {
            flow.run(note("charge")).compensate(note("close")).await?;
            return Ok("x".repeat(2000));
        }
        Plot::RefundsByKey => flow.compensate(step_pay::enqueue(1)),
    }
    if matches!(plot, Plot::LeavesItsPivotBehind | Plot::Loops | Plot::CannotClose) {
        return flow.continue_as_new(saga_child::enqueue(Plot::Waits)).await;
    }
    Err("rejected".into())
}

#[dtq::task]
async fn saga_parent(flow: &Flow, plot: Plot) -> Result<String, TaskError> {
    flow.compensate(note("release"));
    let child = flow.run(saga_child::enqueue(plot));
    Ok(if matches!(plot, Plot::GivesUpOnItsPivot) { child.pivot().await? } else { child.await? })
}

async fn parent_and_child(fixture: &WorkerFixture<'_>, plot: Plot) -> (Handle<String>, Handle<String>) {
    let parent = saga_parent::enqueue(plot).on(&fixture.client).await.unwrap();
    let step = || async { fixture.client.history(parent.id()).await.unwrap().steps().next()?.task.clone() };
    let child = eventually("the child is enqueued", step).await;
    (parent, fixture.client.handle(child))
}

async fn a_child_without_cleanups_awaits_its_pivot_before_it_fails(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let (parent, child) = parent_and_child(&fixture, Plot::GivesUpOnItsPivot).await;
    fixture.probe.wait_for("ship", 1).await;
    child.signal(GO, ()).await.unwrap();
    waits_for(&child, "its pivot to end").await;
    fixture.probe.open(1);
    dead_letter(&fixture, &parent).await;
    assert_eq!(fixture.probe.notes(), ["ship"]);
    worker.stop().await;
}

async fn a_late_pivot_does_not_commit_the_next_round(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_child::enqueue(Plot::LeavesItsPivotBehind).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("ship", 1).await;
    handle.signal(GO, ()).await.unwrap();
    waits_for(&handle, "its pivot to end").await;
    fixture.probe.open(1);
    waits_for(&handle, "signal go").await;
    assert_eq!(handle.cancel("").await.unwrap(), ActionOutcome::Requested);
    worker.stop().await;
}

async fn a_child_past_its_pivot_is_cancelled_in_its_next_round(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let (parent, child) = parent_and_child(&fixture, Plot::Loops).await;
    waits_for(&child, "signal go").await;
    cancel_until(&parent, "its cancelled steps to end").await;
    child.signal(GO, ()).await.unwrap();
    fixture.reaches(&parent, Status::Cancelled).await;
    assert_eq!(fixture.probe.notes(), ["bill", "refund", "release"]);
    worker.stop().await;
}

async fn a_cancellation_outlasts_the_requeue_of_a_failed_final_step(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_child::enqueue(Plot::CannotClose).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("close", 1).await;
    handle.cancel("").await.unwrap();
    fixture.probe.note("broken");
    fixture.probe.open(1);
    dead_letter(&fixture, &handle).await;
    worker.stop().await;

    let repaired = WorkerFixture::new(w);
    let worker = repaired.worker().await;
    repaired.probe.open(1);
    requeue(&repaired).await;
    repaired.reaches(&handle, Status::Cancelled).await;
    assert_eq!(repaired.probe.notes(), ["close", "refund"]);
    worker.stop().await;
}

#[dtq::task]
async fn saga_with_two_final_steps(flow: &Flow) {
    flow.finally(slow("unlock"));
    flow.finally(slow("close"));
}

async fn failed_final_steps_keep_their_order_after_a_requeue(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    fixture.probe.note("broken");
    fixture.probe.open(2);
    let handle = saga_with_two_final_steps::enqueue().on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    worker.stop().await;

    let repaired = WorkerFixture::new(w);
    let worker = repaired.worker().await;
    requeue(&repaired).await;
    waits_for(&handle, "the final step step_slow").await;
    let unlock = repaired.client.history(handle.id()).await.unwrap().events.pop().unwrap();
    assert_eq!((unlock.state, unlock.waits_for.as_deref()), (Pending, Some("the final step step_slow")));
    repaired.probe.open(2);
    handle.result(TIMEOUT).await.unwrap();
    assert_eq!(repaired.probe.notes(), ["close", "unlock"]);
    worker.stop().await;
}

async fn after_force_the_child_must_be_undone_before_its_parent(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let (parent, child) = parent_and_child(&fixture, Plot::Waits).await;
    waits_for(&child, "signal go").await;
    parent.force_cancel("").await.unwrap();
    fixture.reaches(&parent, Status::Cancelled).await;
    fixture.reaches(&child, Status::Cancelled).await;
    let refusal = outcome(requeue_of(&fixture, &parent).cancel()).await.to_string();
    assert!(refusal.contains(&format!("`requeue {} --cancel`", child.id())), "{refusal}");
    for handle in [&child, &parent] {
        assert_eq!(outcome(requeue_of(&fixture, handle).cancel()).await, ActionOutcome::Done);
        fixture.reaches(handle, Status::Cancelled).await;
    }
    assert_eq!(fixture.probe.notes(), ["refund", "release"]);
    worker.stop().await;
}

async fn no_requeue_abandons_a_failed_compensation(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let (parent, child) = parent_and_child(&fixture, Plot::CannotRefund).await;
    dead_letter(&fixture, &parent).await;
    for (requeue, refusal) in [
        (requeue_of(&fixture, &parent).force(), "it has undone its steps"),
        (requeue_of(&fixture, &parent).restart().force(), "has not finished its compensations"),
        (requeue_of(&fixture, &child).restart().force(), " --skip-failed` if you have done"),
        (requeue_of(&fixture, &child).arguments(r#"{"plot":"Waits"}"#), "need `requeue --restart`"),
    ] {
        let outcome = outcome(requeue).await.to_string();
        assert!(outcome.contains(refusal), "{outcome}");
    }
    fixture.probe.note("opened");
    requeue(&fixture).await;
    fixture.reaches(&child, Status::Cancelled).await;
    worker.stop().await;
}

async fn cleanups_run_despite_invalid_calls_and_results(w: &World) {
    for plot in [Plot::MakesAnInvalidCall, Plot::HasAnInvalidRefund, Plot::ReturnsTooMuch] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.worker_with(WorkerFixture::config().max_result(1000).workflow_cache(0)).await;
        let handle = saga_child::enqueue(plot).on(&fixture.client).await.unwrap();
        let error = dead_letter(&fixture, &handle).await;
        assert!(error.contains("no such queue") || error.contains("max_result"), "{error}");
        assert_eq!(fixture.probe.notes(), ["charge", "close"], "{plot:?}");
        worker.stop().await;
    }
}

async fn a_requeue_that_repeats_an_invalid_call_fails_again(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_child::enqueue(Plot::MakesAnInvalidCall).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    assert_eq!(outcome(requeue_of(&fixture, &handle).force()).await, ActionOutcome::Done);
    assert!(dead_letter(&fixture, &handle).await.contains("no such queue"));
    assert_eq!(fixture.probe.notes(), ["charge", "close"]);
    worker.stop().await;
}

async fn a_compensation_does_not_share_a_success_from_before_its_declaration(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for runs in [1, 2] {
        let handle = saga_child::enqueue(Plot::RefundsByKey).on(&fixture.client).await.unwrap();
        dead_letter(&fixture, &handle).await;
        assert_eq!(fixture.probe.count("pays"), runs);
        w.advance(Duration::from_secs(1));
    }
    worker.stop().await;
}

#[dtq::task]
async fn saga_with_child_as_final_step(flow: &Flow) {
    flow.finally(saga_order::enqueue("default".into()));
}

async fn a_cancellation_spares_the_steps_of_a_cleanup(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    saga_with_child_as_final_step::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("charge", 1).await;
    let charge = fixture.client.tasks().task("step_slow").list(1).await.unwrap().remove(0).id;
    assert_eq!(fixture.client.cancel(&charge, "").await.unwrap(), ActionOutcome::Protected);
    let report = fixture.client.queue("default").tasks().cancel("").await.unwrap();
    assert_eq!((report.done, report.requested), (0, 0));
    fixture.probe.open(2);
    worker.stop().await;
}

/// Has its effect, but loses the reply until the test has noted `repaired`.
#[dtq::task(backoff = fixed("1h"))]
async fn step_unanswered(#[state] probe: &Probe, what: String) -> Result<(), TaskError> {
    let has_reply = probe.count("repaired") > 0;
    probe.note(&what);
    match what.as_str() {
        "decline" => Err(TaskError::cancel("declined")),
        _ if has_reply => Ok(()),
        _ => Err("timed out".into()),
    }
}

#[dtq::task(dead_letter = false)]
async fn saga_unanswered(flow: &Flow, what: String, attempts: u32) -> Result<(), TaskError> {
    flow.compensate(note("release"));
    let step = flow.run(step_unanswered::enqueue(what.clone()).max_attempts(attempts));
    if what == "charge" {
        step.compensate_with(|()| note("refund")).await?;
    } else {
        step.pivot().await?;
    }
    Ok(())
}

/// Cancels a workflow whose charge waits for its retry, and returns both.
async fn cancelled_between_attempts(fixture: &WorkerFixture<'_>) -> (Handle<()>, Handle<()>) {
    let handle = saga_unanswered::enqueue("charge".into(), 2).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("charge", 1).await;
    let charge = fixture.client.handle(task_of_step(fixture, handle.id(), 0).await);
    fixture.reaches(&charge, Status::Retrying).await;
    cancel_until(&handle, "the result of step_unanswered, to undo it").await;
    (handle, charge)
}

async fn a_step_that_has_lost_its_reply_is_retried_and_undone(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let (handle, charge) = cancelled_between_attempts(&fixture).await;
    fixture.probe.note("repaired");
    fixture.client.run_now(charge.id(), "").await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(fixture.probe.notes(), ["charge", "repaired", "charge", "refund", "release"]);
    worker.stop().await;
}

async fn a_step_without_an_answer_is_left_to_an_operator(w: &World) {
    for is_cancelled in [false, true] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.worker().await;
        let (handle, charge) = cancelled_between_attempts(&fixture).await;
        if is_cancelled {
            charge.cancel("").await.unwrap()
        } else {
            fixture.client.run_now(charge.id(), "").await.unwrap()
        };
        let doubt = format!("`step_unanswered` ({}) may have had an effect", charge.id());
        assert!(dead_letter(&fixture, &handle).await.starts_with(&doubt));
        assert_eq!(states(&fixture, &handle, HistoryEventKind::Step).await, [InDoubt]);

        assert!(risk(requeue_of(&fixture, &charge)).await.contains(&format!("a step of workflow {}", handle.id())));
        let requeue = requeue_of(&fixture, &handle);
        for refused in [requeue.clone(), requeue.clone().cancel(), requeue.clone().restart()] {
            assert!(outcome(refused).await.to_string().contains(&doubt));
        }
        assert_eq!(outcome(requeue.clone().skip_failed()).await, ActionOutcome::Done);
        fixture.reaches(&handle, Status::Cancelled).await;
        assert_eq!((fixture.probe.count("release"), fixture.probe.count("refund")), (1, 0));
        assert!(outcome(requeue.skip_failed()).await.to_string().contains("without `--skip-failed`"));
        worker.stop().await;
    }
}

#[dtq::task]
async fn saga_unanswered_child(flow: &Flow) -> Result<(), TaskError> {
    flow.compensate(note("refund"));
    Ok(flow.run(saga_unanswered::enqueue("ship".into(), 1)).pivot().await?)
}

async fn nothing_is_undone_while_a_pivot_is_in_doubt(w: &World) {
    for has_shipped in [true, false] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.worker().await;
        let parent = saga_unanswered_child::enqueue().on(&fixture.client).await.unwrap();
        assert!(dead_letter(&fixture, &parent).await.contains("so nothing was undone"));
        let child: Handle<()> = fixture.client.handle(task_of_step(&fixture, parent.id(), 0).await);
        let refusal = outcome(requeue_of(&fixture, &parent).skip_failed()).await.to_string();
        assert!(refusal.contains(&format!("in workflow {}", child.id())), "{refusal}");

        if has_shipped {
            fixture.probe.note("repaired");
            assert_eq!(outcome(requeue_of(&fixture, &parent)).await, ActionOutcome::Done);
            parent.result(TIMEOUT).await.unwrap();
            assert_eq!(fixture.probe.notes(), ["ship", "repaired", "ship"]);
        } else {
            for handle in [&child, &parent] {
                assert_eq!(outcome(requeue_of(&fixture, handle).skip_failed()).await, ActionOutcome::Done);
                fixture.reaches(handle, Status::Cancelled).await;
            }
            assert_eq!(fixture.probe.notes(), ["ship", "release", "refund"]);
        }
        worker.stop().await;
    }
}

async fn a_pivot_that_has_succeeded_by_itself_is_not_repeated(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_unanswered::enqueue("ship".into(), 1).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    let pivot: Handle<()> = fixture.client.handle(task_of_step(&fixture, handle.id(), 0).await);
    fixture.probe.note("repaired");
    assert_eq!(outcome(requeue_of(&fixture, &pivot).force()).await, ActionOutcome::Done);
    pivot.result(TIMEOUT).await.unwrap();
    requeue(&fixture).await;
    handle.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.notes(), ["ship", "repaired", "ship"]);
    worker.stop().await;
}

async fn a_pivot_that_cancels_itself_has_answered(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_unanswered::enqueue("decline".into(), 1).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::Failed).await;
    assert_eq!(fixture.probe.notes(), ["decline", "release"]);
    worker.stop().await;
}

#[dtq::task]
async fn saga_with_undoable_child(flow: &Flow) -> Result<u32, TaskError> {
    Ok(flow.run(saga_valve::enqueue()).compensate_with(|_| note("undo")).await?)
}

async fn a_child_whose_final_step_fails_is_in_doubt(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    fixture.probe.note("broken");
    fixture.probe.open(1);
    let parent = saga_with_undoable_child::enqueue().on(&fixture.client).await.unwrap();
    assert!(dead_letter(&fixture, &parent).await.contains("may have had an effect"));
    let child: Handle<u32> = fixture.client.handle(task_of_step(&fixture, parent.id(), 0).await);
    assert_eq!(outcome(requeue_of(&fixture, &child).cancel()).await, ActionOutcome::TooLate);
    assert_eq!(outcome(requeue_of(&fixture, &child).skip_failed()).await, ActionOutcome::Done);
    child.result(TIMEOUT).await.unwrap();
    requeue(&fixture).await;
    assert_eq!(parent.result(TIMEOUT).await.unwrap(), 7);
    worker.stop().await;
}

async fn an_operator_skips_a_compensation_that_cannot_succeed(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let invalid = saga_child::enqueue(Plot::HasAnInvalidRefund).on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &invalid).await;
    assert_eq!(outcome(requeue_of(&fixture, &invalid).skip_failed()).await, ActionOutcome::Done);
    fixture.reaches(&invalid, Status::Cancelled).await;
    assert_eq!(states(&fixture, &invalid, HistoryEventKind::Compensation).await, [Skipped]);

    // Its step in doubt needs a decision of its own.
    let failing = saga_many::enqueue().on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &failing).await;
    assert_eq!(outcome(requeue_of(&fixture, &failing).skip_failed()).await, ActionOutcome::Done);
    assert!(dead_letter(&fixture, &failing).await.contains("undo any effect by hand"));
    assert_eq!(states(&fixture, &failing, HistoryEventKind::Compensation).await, [Skipped, Done]);
    assert_eq!(["gated 3", "undo 10"].map(|note| fixture.probe.count(note)), [1, 1]);
    worker.stop().await;
}

#[dtq::task(unique)]
async fn saga_latest(flow: &Flow) -> Result<(), TaskError> {
    flow.compensate(step_gated::enqueue(1));
    Err("rejected".into())
}

async fn a_superseded_saga_can_finish_its_undoing(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_latest::enqueue().on(&fixture.client).await.unwrap();
    dead_letter(&fixture, &handle).await;
    fixture.probe.note("opened");
    w.advance(Duration::from_secs(1));
    dead_letter(&fixture, &saga_latest::enqueue().on(&fixture.client).await.unwrap()).await;
    assert!(outcome(requeue_of(&fixture, &handle)).await.to_string().contains("with `--cancel`"));
    assert_eq!(outcome(requeue_of(&fixture, &handle).cancel()).await, ActionOutcome::Done);
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(fixture.probe.count("gated 1"), 3);
    worker.stop().await;
}

async fn a_child_that_is_stopped_by_force_is_in_doubt(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let (parent, child) = parent_and_child(&fixture, Plot::GivesUpOnItsPivot).await;
    fixture.probe.wait_for("ship", 1).await;
    child.force_cancel("").await.unwrap();
    assert!(dead_letter(&fixture, &parent).await.contains("so nothing was undone"));
    assert_eq!(fixture.probe.notes(), ["ship"]);
    fixture.probe.open(1);
    worker.stop().await;
}

#[dtq::task(idempotency_key = "{order}")]
async fn saga_undone_by_itself(flow: &Flow, order: u32) -> Result<(), TaskError> {
    flow.finally(note("close"));
    flow.compensate(saga_undone_by_itself::enqueue(order));
    Err("rejected".into())
}

async fn a_compensation_with_the_key_of_its_workflow_fails_alone(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_undone_by_itself::enqueue(1).on(&fixture.client).await.unwrap();
    assert!(dead_letter(&fixture, &handle).await.contains("with its own key"));
    assert_eq!(fixture.probe.notes(), ["close"]);
    assert_eq!(outcome(requeue_of(&fixture, &handle).skip_failed()).await, ActionOutcome::Done);
    fixture.reaches(&handle, Status::Cancelled).await;
    worker.stop().await;
}

async fn a_saga_whose_pivot_was_stopped_by_force_can_be_undone(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_unanswered::enqueue("ship".into(), 2).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("ship", 1).await;
    let pivot: Handle<()> = fixture.client.handle(task_of_step(&fixture, handle.id(), 0).await);
    fixture.reaches(&pivot, Status::Retrying).await;
    handle.force_cancel("").await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(outcome(requeue_of(&fixture, &handle).cancel()).await, ActionOutcome::Done);
    assert!(dead_letter(&fixture, &handle).await.contains("so nothing was undone"));
    assert_eq!(outcome(requeue_of(&fixture, &handle).skip_failed()).await, ActionOutcome::Done);
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(fixture.probe.notes(), ["ship", "release"]);
    worker.stop().await;
}

#[dtq::task]
async fn saga_ignores_pivot(flow: &Flow) {
    let _ = flow.run(step_gated::enqueue(1)).pivot().await;
    flow.signal(GO).await;
}

async fn a_requeue_that_cannot_repeat_the_pivot_does_not_forget_a_cancellation(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_ignores_pivot::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "signal go").await;
    handle.cancel("").await.unwrap();
    dead_letter(&fixture, &handle).await;
    assert!(outcome(requeue_of(&fixture, &handle)).await.to_string().contains("cannot run again"));
    worker.stop().await;
}

on_all_stores! {
    a_saga_whose_pivot_was_stopped_by_force_can_be_undone,
    a_requeue_that_cannot_repeat_the_pivot_does_not_forget_a_cancellation,
    a_child_that_is_stopped_by_force_is_in_doubt,
    a_compensation_with_the_key_of_its_workflow_fails_alone,
    a_step_that_has_lost_its_reply_is_retried_and_undone,
    a_step_without_an_answer_is_left_to_an_operator,
    nothing_is_undone_while_a_pivot_is_in_doubt,
    a_pivot_that_has_succeeded_by_itself_is_not_repeated,
    a_pivot_that_cancels_itself_has_answered,
    a_child_whose_final_step_fails_is_in_doubt,
    an_operator_skips_a_compensation_that_cannot_succeed,
    a_superseded_saga_can_finish_its_undoing,
    a_child_without_cleanups_awaits_its_pivot_before_it_fails,
    a_late_pivot_does_not_commit_the_next_round,
    a_child_past_its_pivot_is_cancelled_in_its_next_round,
    a_cancellation_outlasts_the_requeue_of_a_failed_final_step,
    after_force_the_child_must_be_undone_before_its_parent,
    no_requeue_abandons_a_failed_compensation,
    cleanups_run_despite_invalid_calls_and_results,
    a_requeue_that_repeats_an_invalid_call_fails_again,
    a_compensation_does_not_share_a_success_from_before_its_declaration,
    a_cancellation_spares_the_steps_of_a_cleanup,
    a_late_success_is_undone_and_the_workflow_never_resumes,
    a_failed_step_has_no_result_to_undo,
    the_history_lists_cleanups_last_although_the_clock_was_set_back,
    a_pivot_that_has_not_started_is_cancelled,
    a_cancellation_waits_for_a_pivot_that_then_fails,
    after_its_pivot_a_workflow_only_goes_forward,
    a_child_that_fails_after_its_own_pivot_has_passed_that_of_its_parent,
    no_branch_goes_forward_and_only_started_steps_are_undone,
    a_cancellation_undoes_one_round_or_the_next,
    a_result_waits_for_the_final_step_which_no_cancellation_stops,
    failed_final_steps_keep_their_order_after_a_requeue,
    a_requeue_continues_the_undoing_where_it_has_failed,
    an_error_and_an_invalid_call_undo_a_step_that_lost_a_race,
    an_undoable_step_is_not_shared_and_a_restart_repeats_it,
    children_are_undone_first_and_do_not_resume_through_their_parent,
}
