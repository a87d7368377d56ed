//! A task with a key lives while anyone needs it.

use super::*;

/// Its first attempt runs until its cancellation, and then until the test opens the gate.
#[dtq::task(queue = "other", idempotency_key = "{valve}")]
async fn step_close(ctx: &Context, #[state] probe: &Probe, valve: u32, hangs: bool) -> Result<u32, TaskError> {
    probe.note("closes");
    if hangs && probe.count("closes") == 1 {
        ctx.cancelled().await;
        probe.note("interrupted");
        probe.gate().await;
        return Err("interrupted".into());
    }
    Ok(valve)
}

#[dtq::task]
async fn flow_close(flow: &Flow, valve: u32) -> Result<u32, TaskError> {
    Ok(flow.run(step_close::enqueue(valve, false)).await?)
}

/// Starts a workflow, and returns it with the task of its step.
async fn closing(fixture: &WorkerFixture<'_>, valve: u32) -> (Handle<u32>, TaskId) {
    let handle = flow_close::enqueue(valve).on(&fixture.client).await.unwrap();
    waits_for(&handle, "step_close").await;
    let task = task_of_step(fixture, handle.id(), 0).await;
    (handle, task)
}

async fn cancel<T>(fixture: &WorkerFixture<'_>, handle: &Handle<T>) {
    handle.cancel("").await.unwrap();
    fixture.reaches(handle, Status::Cancelled).await;
}

async fn a_shared_step_is_cancelled_only_with_its_last_owner(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let (first, _) = closing(&fixture, 1).await;
    let (patient, _) = closing(&fixture, 1).await;
    cancel(&fixture, &first).await;

    let (first, joined) = closing(&fixture, 2).await;
    assert_eq!(step_close::enqueue(2, false).on(&fixture.client).await.unwrap().id(), &joined);
    cancel(&fixture, &first).await;
    assert!(w.record(&joined).await.policy.dead_letter, "the plain caller would not see a failure otherwise");

    let (first, unneeded) = closing(&fixture, 3).await;
    let (last, _) = closing(&fixture, 3).await;
    cancel(&fixture, &first).await;
    cancel(&fixture, &last).await;
    assert_eq!(w.status(&unneeded).await, Status::Cancelled);

    let closer = worker_for(&fixture, &["other"]).await;
    assert_eq!(patient.result(TIMEOUT).await.unwrap(), 1);
    assert_eq!(fixture.client.handle::<u32>(joined).result(TIMEOUT).await.unwrap(), 2);
    closer.stop().await;
    worker.stop().await;
}

/// Drops its step at a signal or at its cancellation, and calls it again.
#[dtq::task]
async fn flow_close_again(flow: &Flow, valve: u32, hangs: bool) -> Result<u32, TaskError> {
    if !hangs {
        flow.compensate(step_close::enqueue(valve, false));
    }
    dtq::select! {
        closed = flow.run(step_close::enqueue(valve, hangs)) => return Ok(closed?),
        () = flow.signal(GO) => {}
    }
    Ok(flow.run(step_close::enqueue(valve, hangs)).await?)
}

async fn a_dropped_step_releases_its_key(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let dropped = flow_close_again::enqueue(1, false).on(&fixture.client).await.unwrap();
    let cancelled = flow_close_again::enqueue(2, false).on(&fixture.client).await.unwrap();
    waits_for(&dropped, "step_close, signal go").await;
    waits_for(&cancelled, "step_close, signal go").await;
    dropped.signal(GO, ()).await.unwrap();
    cancelled.cancel("").await.unwrap();
    waits_for(&dropped, "step_close").await;
    waits_for(&cancelled, "the compensation step_close").await;

    let closer = worker_for(&fixture, &["other"]).await;
    assert_eq!(dropped.result(TIMEOUT).await.unwrap(), 1);
    fixture.reaches(&cancelled, Status::Cancelled).await;
    assert_eq!(fixture.probe.count("closes"), 2);
    closer.stop().await;
    worker.stop().await;
}

async fn a_dropped_step_that_is_needed_again_runs_again_unless_an_operator_cancels_it(w: &World) {
    for operator_cancels in [false, true] {
        let fixture = WorkerFixture::new(w);
        let worker = worker_for(&fixture, &["default", "other"]).await;
        let handle = flow_close_again::enqueue(operator_cancels.into(), true).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("closes", 1).await;
        handle.signal(GO, ()).await.unwrap();
        fixture.probe.wait_for("interrupted", 1).await;
        waits_for(&handle, "step_close").await;
        let task = task_of_step(&fixture, handle.id(), 1).await;
        if operator_cancels {
            fixture.client.cancel(&task, "").await.unwrap();
        }

        fixture.probe.open(1);
        let (status, runs) = if operator_cancels { (Status::DeadLettered, 1) } else { (Status::Succeeded, 2) };
        fixture.reaches(&handle, status).await;
        assert_eq!(fixture.probe.count("closes"), runs);
        worker.stop().await;
    }
}

#[dtq::task]
async fn step_linger(#[state] probe: &Probe) {
    probe.gate().await;
}

/// It ends only when the test opens the gate.
#[dtq::task(idempotency_key = "{valve}")]
async fn flow_keyed_close(flow: &Flow, valve: u32, compensates: bool) -> Result<u32, TaskError> {
    if compensates {
        flow.compensate(step_note::enqueue("refund".into()));
    }
    flow.finally(step_linger::enqueue());
    Ok(flow.run(step_close::enqueue(valve, false)).await?)
}

#[dtq::task]
async fn flow_calls_its_child_again(flow: &Flow, valve: u32, compensates: bool) -> Option<u32> {
    dtq::select! {
        closed = flow.run(flow_keyed_close::enqueue(valve, compensates)) => return closed.ok(),
        () = flow.signal(GO) => {}
    }
    flow.run(flow_keyed_close::enqueue(valve, compensates)).await.ok()
}

/// Returns the task that has the key of a call, however that task has ended.
fn task_with_key<T>(reply: Result<Handle<T>, EnqueueError>) -> TaskId {
    match reply {
        Err(EnqueueError::NotSucceeded { id, .. }) => id,
        reply => reply.unwrap().id().clone(),
    }
}

async fn a_dropped_child_starts_again_unless_it_has_compensated(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for (valve, compensates) in [(7, false), (8, true)] {
        let parent = flow_calls_its_child_again::enqueue(valve, compensates).on(&fixture.client).await.unwrap();
        waits_for(&parent, "flow_keyed_close, signal go").await;
        let child = fixture.client.handle::<u32>(task_of_step(&fixture, parent.id(), 0).await);
        waits_for(&child, "step_close").await;
        parent.signal(GO, ()).await.unwrap();
        waits_for(&parent, "flow_keyed_close").await;
        waits_for(&child, "the final step step_linger").await;
        fixture.probe.open(if compensates { 1 } else { 2 });

        let closer = worker_for(&fixture, &["other"]).await;
        assert_eq!(parent.result(TIMEOUT).await.unwrap(), (!compensates).then_some(valve));
        let duplicate = flow_keyed_close::enqueue(valve, compensates).on(&fixture.client).await;
        assert_eq!(&task_with_key(duplicate), child.id());
        closer.stop().await;
    }
    worker.stop().await;
}

#[dtq::task(idempotency_key = "{valve}")]
async fn flow_keyed_wrapper(flow: &Flow, valve: u32, compensates: bool) -> Result<u32, TaskError> {
    Ok(flow.run(flow_keyed_close::enqueue(valve, compensates)).await?)
}

#[dtq::task]
async fn flow_with_grandchild(flow: &Flow, valve: u32, compensates: bool) -> Result<u32, TaskError> {
    Ok(flow.run(flow_keyed_wrapper::enqueue(valve, compensates)).await?)
}

async fn a_dropped_child_keeps_its_key_if_its_own_child_has_compensated(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for (valve, compensates) in [(7, false), (8, true)] {
        let root = flow_with_grandchild::enqueue(valve, compensates).on(&fixture.client).await.unwrap();
        waits_for(&root, "flow_keyed_wrapper").await;
        let child = fixture.client.handle::<u32>(task_of_step(&fixture, root.id(), 0).await);
        waits_for(&child, "flow_keyed_close").await;
        let grandchild = fixture.client.handle::<u32>(task_of_step(&fixture, child.id(), 0).await);
        waits_for(&grandchild, "step_close").await;
        fixture.probe.open(1);
        cancel(&fixture, &root).await;

        let again = flow_keyed_wrapper::enqueue(valve, compensates).on(&fixture.client).await;
        assert_eq!(task_with_key(again) == *child.id(), compensates);
    }
    worker.stop().await;
}

#[dtq::task]
async fn flow_crowd(flow: &Flow) -> String {
    let _waiting = flow.run_many(step_close::enqueue_many([(1, false); 1001]));
    flow.run(step_close::enqueue(1, false)).await.unwrap_err().message
}

async fn no_more_steps_wait_for_a_task_than_one_transition_can_end(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let error = flow_crowd::enqueue().on(&fixture.client).await.unwrap().result(3 * TIMEOUT).await.unwrap();
    assert!(error.ends_with("1000 steps already wait for that task"), "{error}");
    worker.stop().await;
}

on_all_stores! {
    no_more_steps_wait_for_a_task_than_one_transition_can_end,
    a_dropped_child_keeps_its_key_if_its_own_child_has_compensated,
    a_dropped_child_starts_again_unless_it_has_compensated,
    a_shared_step_is_cancelled_only_with_its_last_owner,
    a_dropped_step_releases_its_key,
    a_dropped_step_that_is_needed_again_runs_again_unless_an_operator_cancels_it,
}
