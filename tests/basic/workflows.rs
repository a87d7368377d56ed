//! Workflows on both stores, with workers in this process.

use std::time::Duration;

use dtq::prelude::*;
use dtq::store::ActionOutcome;
use dtq::types::{Status, TaskId};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually, on_both_stores};
use futures_util::future::join_all;

const HOUR: Duration = Duration::from_secs(3600);

/// Requeues the workflow that is a dead letter. The store refuses that until the steps that its failure cancelled have ended.
async fn requeue(fixture: &WorkerFixture<'_>) {
    let letters = fixture.client.queue("default").dead_letters();
    let requeued = || async { (letters.requeue("repaired").await.unwrap().done == 1).then_some(()) };
    eventually("the workflow is requeued", requeued).await;
}

/// Notes its call.
#[dtq::task(max_attempts = 1)]
async fn step_note(#[state] probe: &Probe, what: String) -> String {
    probe.note(&what);
    format!("{what}!")
}

#[dtq::task(queue = "elsewhere", max_attempts = 1)]
async fn step_fail(what: String) -> Result<(), TaskError> {
    Err(format!("no {what}").into())
}

/// Waits until the test opens the gate.
#[dtq::task]
async fn step_wait(ctx: &Context, #[state] probe: &Probe) {
    probe.note("waits");
    tokio::select! {
        () = probe.gate() => {}
        () = ctx.cancelled() => probe.note("cancelled"),
    }
}

#[dtq::task]
async fn flow_chain(flow: &Flow, name: String) -> Result<String, TaskError> {
    let one = flow.run(step_note::enqueue(format!("{name} 1"))).await?;
    let two = flow.run(step_note::enqueue(format!("{one} 2"))).await?;
    Ok(two)
}

async fn a_chain_passes_results_on_and_calls_each_step_once(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_chain::enqueue("a".into()).on(&fixture.client).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "a 1! 2!");
    assert_eq!((fixture.probe.count("a 1"), fixture.probe.count("a 1! 2")), (1, 1));
    worker.stop().await;
}

#[dtq::task]
async fn flow_parallel(flow: &Flow) -> Result<Vec<String>, TaskError> {
    let steps = ["x", "y", "z"].map(|name| flow.run(step_note::enqueue(name.into())));
    Ok(join_all(steps).await.into_iter().collect::<Result<_, _>>()?)
}

async fn parallel_steps_all_end(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_parallel::enqueue().on(&fixture.client).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), ["x!", "y!", "z!"]);
    assert_eq!(fixture.probe.notes().len(), 3);
    worker.stop().await;
}

#[dtq::task]
async fn flow_many(flow: &Flow, count: u32) -> usize {
    let none: Vec<_> = flow.run_many(step_note::enqueue_many(Vec::new())).await;
    let all = flow.run_many(step_note::enqueue_many((0..count).map(|n| n.to_string()))).await;
    let in_order = all.iter().enumerate().all(|(n, result)| result.as_deref() == Ok(&format!("{n}!")));
    if in_order { none.len() + all.len() } else { 0 }
}

async fn many_steps_return_their_results_in_order(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_many::enqueue(300).on(&fixture.client).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 300);
    assert_eq!(fixture.probe.notes().len(), 300);
    worker.stop().await;
}

#[dtq::task]
async fn flow_catch(flow: &Flow) -> Result<String, TaskError> {
    let failed = flow.run(step_fail::enqueue("luck".into())).await.unwrap_err();
    flow.run(step_fail::enqueue("mercy".into())).await?;
    Ok(failed.message)
}

async fn a_failed_step_returns_its_error_and_is_no_dead_letter(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker =
        fixture.worker_with(WorkerFixture::config().queues(["default", "elsewhere"].map(dtq_tests::queue))).await;
    let handle = flow_catch::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    let record = handle.record().await.unwrap().unwrap();
    assert_eq!(record.last_failure().unwrap().message, "step `step_fail` failed: no mercy");
    assert_eq!(fixture.client.queue("elsewhere").stats().await.unwrap().dead_lettered, 0);
    worker.stop().await;
}

#[dtq::task]
async fn flow_approval(flow: &Flow) -> Result<String, TaskError> {
    tokio::select! {
        name = flow.signal::<String>("approved") => Ok(format!("approved by {name}")),
        () = flow.sleep(HOUR) => Ok("too late".into()),
    }
}

async fn a_signal_or_a_time_resumes(w: &World) {
    let fixture = WorkerFixture::new(w);
    let early = flow_approval::enqueue().on(&fixture.client).await.unwrap();
    assert!(fixture.client.signal(early.id(), "approved", &"ann").await.unwrap());
    let worker = fixture.worker().await;
    assert_eq!(early.result(TIMEOUT).await.unwrap(), "approved by ann");
    assert!(!fixture.client.signal(early.id(), "approved", &"ann").await.unwrap(), "it is finished");

    let asked = flow_approval::enqueue().on(&fixture.client).await.unwrap();
    let late = flow_approval::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&asked, Status::Waiting).await;
    fixture.reaches(&late, Status::Waiting).await;
    let record = asked.record().await.unwrap().unwrap();
    assert_eq!((record.waits_for.as_deref(), record.due_at.is_some()), (Some("signal approved"), true));
    let listed = fixture.client.queue("default").tasks().status(Status::Waiting).list(10).await.unwrap();
    assert!(listed.len() == 2 && listed.iter().all(|task| task.waits_for == record.waits_for), "{listed:?}");
    assert!(fixture.client.signal(asked.id(), "approved", &17).await.unwrap(), "a value of another type is ignored");
    assert!(fixture.client.signal(asked.id(), "approved", &"bob").await.unwrap());
    assert_eq!(asked.result(TIMEOUT).await.unwrap(), "approved by bob");
    w.advance(HOUR);
    assert_eq!(late.result(TIMEOUT).await.unwrap(), "too late");
    worker.stop().await;
}

#[dtq::task]
async fn flow_deadline(flow: &Flow) -> Result<String, TaskError> {
    tokio::select! {
        noted = flow.run(step_note::enqueue("in time".into())) => Ok(noted?),
        () = flow.sleep(HOUR) => Err("too late".into()),
    }
}

async fn a_time_counts_from_the_call_however_long_the_workflow_was_queued(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = flow_deadline::enqueue().on(&fixture.client).await.unwrap();
    w.advance(3 * HOUR);
    let worker = fixture.worker().await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "in time!");
    worker.stop().await;
}

#[dtq::task]
async fn flow_unfinished(flow: &Flow) -> Result<(), TaskError> {
    let slow = flow.run(step_wait::enqueue());
    flow.run(step_gated::enqueue(1)).await?;
    Ok(slow.await?)
}

/// Can be paid once.
#[dtq::task(idempotency_key = "paid-{order}", max_attempts = 1)]
async fn step_pay(#[state] probe: &Probe, order: u32) -> Result<u32, TaskError> {
    probe.note("pays");
    if order == 13 { Err("no luck".into()) } else { Ok(order) }
}

#[dtq::task]
async fn flow_pay(flow: &Flow, order: u32) -> Result<u32, TaskError> {
    Ok(flow.run(step_pay::enqueue(order)).await?)
}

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
    assert!(error.contains("step `step_pay` dead_lettered: no luck"), "{error}");
    // An unfinished task is not the step.
    let later = step_pay::enqueue(18).delay(HOUR).on(&fixture.client).await.unwrap();
    let error = flow_pay::enqueue(18).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap_err().to_string();
    assert!(error.contains(&format!("not enqueued, because task {} has not ended", later.id())), "{error}");
    worker.stop().await;
}

/// Returns how each step ended.
#[dtq::task]
async fn flow_ends(flow: &Flow) -> Vec<String> {
    let withdrawn = flow.run(step_note::enqueue("withdrawn".into()).queue("unread")).await;
    let late = flow.run(step_note::enqueue("late".into()).queue("unread").ttl(HOUR)).await;
    let unrecorded = flow.run(step_note::enqueue("unrecorded".into()).retention(Duration::ZERO)).await;
    [withdrawn, late, unrecorded].map(|end| end.unwrap_or_else(|error| error.status)).into()
}

async fn a_workflow_gets_each_end_of_a_step(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_ends::enqueue().on(&fixture.client).await.unwrap();
    let unread = fixture.client.queue("unread");
    let waits = || async { (unread.stats().await.unwrap().queued == 1).then_some(()) };
    eventually("the first step waits", waits).await;
    unread.tasks().backlog().cancel("not needed").await.unwrap();
    eventually("the second step waits", waits).await;
    w.advance(2 * HOUR);
    let other = fixture.worker_with(WorkerFixture::config().queues([dtq_tests::queue("unread")])).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), ["cancelled", "expired", "unrecorded!"]);
    other.stop().await;
    worker.stop().await;
}

#[dtq::task]
async fn flow_nested(flow: &Flow, depth: u32) -> Result<u32, TaskError> {
    match depth {
        0 => Ok(u32::try_from(flow.run_many(step_note::enqueue_many(Vec::new())).await.len()).unwrap_or(u32::MAX)),
        _ => Ok(flow.run(flow_nested::enqueue(depth - 1)).await? + 1),
    }
}

async fn nested_workflows_need_one_slot(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    let handle = flow_nested::enqueue(5).on(&fixture.client).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 5);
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
    let inner = fixture.client.steps(handle.id()).await.unwrap().remove(0).error.unwrap().id;
    fixture.probe.note("opened");
    fixture.client.requeue([inner.clone()]).send("first this").await.unwrap();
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
    requeue(&fixture).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 3);
    assert_eq!((["one", "gated 1", "gated 2"].map(|note| fixture.probe.count(note))), [1, 2, 1]);
    worker.stop().await;
}

/// Runs until its cancellation, and then for as long as the test wants.
#[dtq::task]
async fn step_stubborn(ctx: &Context, #[state] probe: &Probe) -> Result<(), TaskError> {
    probe.note("stubborn");
    ctx.cancelled().await;
    probe.gate().await;
    Err("interrupted".into())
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
        handle.cancel("").await.unwrap();
        fixture.reaches(handle, Status::Cancelled).await;
    }
    assert_eq!(requeue(one.id()).await, ActionOutcome::HasSteps);
    // The inner workflow has ended, but not its step.
    let inner_ended = || async { (fixture.client.steps(outer.id()).await.unwrap()[0].ended == 1).then_some(()) };
    eventually("the inner workflow ends", inner_ended).await;
    assert_eq!(requeue(outer.id()).await, ActionOutcome::Done);
    fixture.reaches(&outer, Status::DeadLettered).await;
    let record = outer.record().await.unwrap().unwrap();
    assert!(record.last_failure().unwrap().message.contains("has steps that have not ended"), "{record:?}");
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
        handle.cancel("").await.unwrap();
    }
    fixture.probe.open(2);
    worker.stop().await;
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
        let ended = || async { (fixture.client.steps(handle.id()).await.unwrap()[0].ended == 1).then_some(()) };
        eventually("the step has ended", ended).await;
        requeue(&fixture).await;
    }
    fixture.probe.wait_for("stubborn", 4).await;
    fixture.probe.open(1);
    handle.cancel("").await.unwrap();
    worker.stop().await;
}

#[dtq::task]
async fn flow_gateway_with_deadline(flow: &Flow) -> Result<(), TaskError> {
    tokio::select! {
        answer = flow.run(step_stubborn::enqueue()) => Ok(answer?),
        () = flow.sleep(HOUR) => Err("the gateway did not answer within an hour".into()),
    }
}

/// Fails after it has caught another error.
#[dtq::task]
async fn flow_refund(flow: &Flow) -> Result<u32, TaskError> {
    let paid = flow.run(step_gated::enqueue(1)).await;
    if paid.is_err() {
        flow.run(step_note::enqueue("refund".into())).await?;
    }
    Ok(paid?)
}

async fn a_requeue_that_can_repeat_nothing_says_so(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_refund::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    fixture.probe.note("opened");
    requeue(&fixture).await;
    let requeued = || async { handle.record().await.unwrap()?.requeued };
    eventually("it is requeued", requeued).await;
    fixture.reaches(&handle, Status::DeadLettered).await;
    let record = handle.record().await.unwrap().unwrap();
    assert!(record.last_failure().unwrap().message.ends_with("enqueue a new one)"), "{record:?}");
    assert_eq!((fixture.probe.count("refund"), fixture.probe.count("gated 1")), (1, 1));
    worker.stop().await;
}

#[dtq::task]
async fn flow_sizes(flow: &Flow, sizes: Vec<u32>) -> Result<Vec<u32>, TaskError> {
    Ok(flow.run_many(step_gated::enqueue_many(sizes)).await.into_iter().collect::<Result<_, _>>()?)
}

async fn corrected_arguments_have_their_own_key(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    assert_eq!(step_pay::enqueue(18).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap(), 18);
    let handle = flow_pay::enqueue(13).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    fixture.client.requeue([handle.id().clone()]).arguments(r#"{"order":18}"#).send("").await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 18);
    assert_eq!(fixture.probe.count("pays"), 2);
    worker.stop().await;
}

async fn corrected_arguments_never_give_old_results(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_sizes::enqueue(vec![2, 1]).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    fixture.probe.note("opened");
    let correct = |sizes: &str| {
        let request = fixture.client.requeue([handle.id().clone()]).arguments(format!(r#"{{"sizes":{sizes}}}"#));
        async move { request.send("").await.unwrap() }
    };
    // The first task has succeeded with another argument.
    correct("[4,3]").await;
    fixture.reaches(&handle, Status::DeadLettered).await;
    let record = handle.record().await.unwrap().unwrap();
    assert!(
        record.last_failure().unwrap().message.contains("`step_gated` was called with other arguments before"),
        "{record:?}"
    );
    correct("[2,1]").await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), [2, 1]);
    worker.stop().await;
}

/// A signal before the first start, and a limit.
#[dtq::task(queue = "limited")]
async fn flow_early(flow: &Flow) -> Result<(), TaskError> {
    flow.signal::<()>("go").await;
    Ok(flow.run(step_wait::enqueue()).await?)
}

async fn an_early_signal_and_a_limit_keep_the_history(w: &World) {
    let fixture = WorkerFixture::new(w);
    let limits = dtq::types::limits::LimitChanges::new().concurrency(3);
    fixture.client.queue("limited").set_limits(limits, "").await.unwrap();
    let handle = flow_early::enqueue().on(&fixture.client).await.unwrap();
    assert!(fixture.client.signal(handle.id(), "go", &()).await.unwrap());
    let worker =
        fixture.worker_with(WorkerFixture::config().queues(["default", "limited"].map(dtq_tests::queue))).await;
    fixture.probe.wait_for("waits", 1).await;
    fixture.reaches(&handle, Status::Waiting).await;
    handle.cancel("").await.unwrap();
    fixture.probe.wait_for("cancelled", 1).await;
    fixture.reaches(&handle, Status::Cancelled).await;
    worker.stop().await;
}

async fn a_requeue_with_corrected_arguments_keeps_what_is_done(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_address::enqueue(17, String::new()).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    let requeue = fixture.client.requeue([handle.id().clone()]).arguments(r#"{"order":17,"street":"Elm St"}"#);
    requeue.send("street added").await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "17 to Elm St!");
    assert_eq!((fixture.probe.count("charge 17"), fixture.probe.count("ships")), (1, 2));
    let handle = flow_address::enqueue(18, String::new()).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    let requeue = fixture.client.requeue([handle.id().clone()]).arguments(r#"{"order":19,"street":"Elm St"}"#);
    requeue.send("another order").await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    let record = handle.record().await.unwrap().unwrap();
    assert!(
        record
            .last_failure()
            .unwrap()
            .message
            .contains("`step_note` was called with other arguments before (changed arguments: what)"),
        "{record:?}"
    );
    worker.stop().await;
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
async fn flow_outer(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(flow_inner::enqueue()).await?)
}

#[dtq::task]
async fn flow_inner(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(step_wait::enqueue()).await?)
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

#[dtq::task]
async fn flow_gateway(flow: &Flow) -> Result<u32, TaskError> {
    tokio::select! {
        paid = flow.run(step_gated::enqueue(1)) => Ok(paid?),
        () = flow.sleep(HOUR) => Ok(0),
    }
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

#[dtq::task]
async fn flow_race(flow: &Flow) -> Result<String, TaskError> {
    let slow = flow.run(step_wait::enqueue());
    let quick = flow.run(step_note::enqueue("quick".into()));
    tokio::select! {
        _ = slow => Err("the slow one ended".into()),
        quick = quick => Ok(quick?),
    }
}

async fn a_dropped_step_is_cancelled(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_race::enqueue().on(&fixture.client).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "quick!");
    let left = || async {
        let stats = fixture.client.queue("default").stats().await.unwrap();
        (stats.unfinished() == 0).then_some(())
    };
    eventually("the other step ends", left).await;
    worker.stop().await;
}

/// Fails until the test opens the gate.
#[dtq::task(max_attempts = 1)]
async fn step_gated(#[state] probe: &Probe, n: u32) -> Result<u32, TaskError> {
    probe.note(format!("gated {n}"));
    match probe.count("opened") {
        0 if n % 2 == 1 => Err("not yet".into()),
        _ => Ok(n),
    }
}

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

/// Breaks the rule: it awaits a call.
#[dtq::task]
async fn flow_awaits(_flow: &Flow) -> Result<(), TaskError> {
    step_note::enqueue("never".into()).await?;
    Ok(())
}

/// Breaks the rule: it awaits a Tokio timer.
#[dtq::task]
async fn flow_tokio(flow: &Flow) {
    flow.log("began");
    tokio::time::sleep(HOUR).await;
}

/// Breaks the rule: its calls differ each time.
#[dtq::task]
async fn flow_random(flow: &Flow) -> Result<(), TaskError> {
    flow.run(step_note::enqueue(fastrand::u64(..).to_string())).await?;
    Ok(())
}

async fn a_workflow_that_breaks_the_rule_waits_for_a_correction(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for (handle, words) in [
        (flow_tokio::enqueue().on(&fixture.client).await.unwrap(), "it used Tokio"),
        (flow_awaits::enqueue().on(&fixture.client).await.unwrap(), "it awaited a call: write `flow.run("),
        (flow_random::enqueue().on(&fixture.client).await.unwrap(), "the same program called `step_note` before"),
    ] {
        fixture.reaches(&handle, Status::Retrying).await;
        let record = handle.record().await.unwrap().unwrap();
        assert!(record.last_failure().unwrap().message.contains(words), "{record:?}");
    }
    assert_eq!(fixture.probe.count("never"), 0);
    worker.stop().await;
}

#[dtq::task(queue = "unserved", debounce(key = "{page}", wait = "1h"))]
async fn step_render(page: u32, text: String) -> String {
    format!("{page}: {text}")
}

#[dtq::task]
async fn flow_render(flow: &Flow, page: u32) -> Result<String, TaskError> {
    Ok(flow.run(step_render::enqueue(page, "of the workflow".into())).await?)
}

async fn a_step_is_not_merged_into_a_waiting_task(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let holder = step_render::enqueue(1, "first".into()).on(&fixture.client).await.unwrap();
    let before = holder.record().await.unwrap().unwrap().payload;
    let handle = flow_render::enqueue(1).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    assert_eq!(holder.record().await.unwrap().unwrap().payload, before);
    worker.stop().await;
}

async fn a_call_is_not_merged_into_a_step(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_render::enqueue(1).on(&fixture.client).await.unwrap();
    let first_step = || async { w.store().unfinished_steps(handle.id()).await.unwrap().pop() };
    let (_, step) = eventually("the step is enqueued", first_step).await;
    let refused = step_render::enqueue(1, "other".into()).on(&fixture.client).await.unwrap_err();
    assert!(matches!(&refused, EnqueueError::Unique { holder, .. } if *holder == step), "{refused}");
    worker.stop().await;
}

#[dtq::task(queue = "carriers", idempotency_key = "{order}", group = "{carrier}", max_attempts = 1)]
async fn step_dispatch(#[state] probe: &Probe, order: u32, carrier: String, street: String) -> Result<u32, TaskError> {
    probe.note(carrier);
    if street.is_empty() { Err("no street".into()) } else { Ok(order) }
}

#[dtq::task]
async fn flow_dispatch(flow: &Flow, carrier: String, street: String) -> Result<u32, TaskError> {
    Ok(flow.run(step_dispatch::enqueue(17, carrier, street)).await?)
}

async fn a_failed_step_runs_again_only_with_arguments_that_keep_its_group(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker =
        fixture.worker_with(WorkerFixture::config().queues(["default", "carriers"].map(dtq_tests::queue))).await;
    let dispatch =
        |carrier: &str, street: &str| flow_dispatch::enqueue(carrier.into(), street.into()).on(&fixture.client);
    fixture.reaches(&dispatch("post", "").await.unwrap(), Status::DeadLettered).await;

    let refused = fixture.reaches(&dispatch("courier", "High Street").await.unwrap(), Status::DeadLettered).await;
    assert!(refused.last_failure().unwrap().message.contains("has its key and other arguments"), "{refused:?}");
    assert_eq!(dispatch("post", "High Street").await.unwrap().result(TIMEOUT).await.unwrap(), 17);
    assert_eq!(fixture.probe.notes(), ["post", "post"]);
    worker.stop().await;
}

async fn a_workflow_that_loses_five_workers_in_a_row_becomes_a_dead_letter(w: &World) {
    for (crashes, status) in [(4, Status::Succeeded), (5, Status::DeadLettered)] {
        let fixture = WorkerFixture::new(w);
        let handle = flow_chain::enqueue("a".into()).on(&fixture.client).await.unwrap();
        let mut running = w.claim_one().await;
        for _ in 0..crashes {
            w.advance(HOUR);
            running = w.sweep(1).await.remove(0);
        }
        w.release(&running).await;

        let worker = fixture.worker().await;
        fixture.reaches(&handle, status).await;
        if status == Status::DeadLettered {
            requeue(&fixture).await;
            handle.result(TIMEOUT).await.unwrap();
        }
        worker.stop().await;
    }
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

on_both_stores! {
    a_step_is_not_merged_into_a_waiting_task,
    a_call_is_not_merged_into_a_step,
    a_chain_passes_results_on_and_calls_each_step_once,
    parallel_steps_all_end,
    many_steps_return_their_results_in_order,
    a_failed_step_returns_its_error_and_is_no_dead_letter,
    a_requeued_workflow_repeats_only_the_steps_that_failed,
    a_requeue_with_corrected_arguments_keeps_what_is_done,
    a_failed_step_that_a_person_has_repeated_counts,
    a_requeue_repeats_the_failure_of_one_branch_whatever_the_other_has_called,
    an_early_signal_and_a_limit_keep_the_history,
    a_workflow_is_requeued_only_when_its_steps_have_ended,
    a_deadline_begins_again_after_each_requeue,
    a_requeue_that_can_repeat_nothing_says_so,
    corrected_arguments_never_give_old_results,
    corrected_arguments_have_their_own_key,
    a_requeue_continues_the_failed_workflow_within_a_workflow,
    a_step_that_another_task_has_done_ends_as_that_task_did,
    a_workflow_gets_each_end_of_a_step,
    nested_workflows_need_one_slot,
    a_signal_or_a_time_resumes,
    a_cancellation_reaches_running_steps_at_any_depth,
    a_dropped_step_is_cancelled,
    a_deadline_does_not_pass_while_the_workflow_is_a_dead_letter,
    a_time_counts_from_the_call_however_long_the_workflow_was_queued,
    a_requeued_workflow_repeats_the_steps_that_its_failure_cancelled,
    a_workflow_that_breaks_the_rule_waits_for_a_correction,
    a_failed_step_runs_again_only_with_arguments_that_keep_its_group,
    a_workflow_that_loses_five_workers_in_a_row_becomes_a_dead_letter,
    a_bulk_requeue_leaves_failed_steps_to_their_workflow,
}
