//! Sagas whose vendors are down: deadlines, parallel branches and races.

use super::*;

/// Fails until the test notes that its vendor is back. It is retried only on request.
#[dtq::task(backoff = fixed("30d"))]
async fn step_vendor(ctx: &Context, #[state] probe: &Probe, what: String) -> Result<String, TaskError> {
    if probe.count("back") == 0 {
        probe.note("refused");
        return Err("connection refused".into());
    }
    probe.note(if ctx.is_being_undone().await? { format!("look up {what}") } else { what.clone() });
    Ok(what)
}

fn note(what: &str) -> Call<step_note> {
    step_note::enqueue(what.to_owned())
}

fn book(flow: &Flow, what: &str) -> dtq::FlowFuture<Result<String, dtq::StepError>> {
    flow.run(note(what)).compensate(note(&format!("undo {what}")))
}

fn book_hotel(flow: &Flow) -> dtq::FlowFuture<Result<String, dtq::StepError>> {
    flow.run(step_vendor::enqueue("hotel".into())).compensate_with(|_| note("undo hotel"))
}

async fn end_outage(fixture: &WorkerFixture<'_>) {
    let retrying = fixture.client.queue("default").tasks().status(Status::Retrying);
    let step = eventually("the step has failed", async || retrying.page(None, 1).await.unwrap().tasks.pop()).await;
    fixture.probe.note("back");
    fixture.client.run_now(&step.id, "").await.unwrap();
}

/// Lets an hour pass without a worker, so that no lease expires.
async fn an_hour_later(w: &World, fixture: &WorkerFixture<'_>, worker: RunningWorker) -> RunningWorker {
    worker.stop().await;
    w.advance(HOUR);
    fixture.worker().await
}

#[dtq::task(timeout = "1h")]
async fn saga_journey(flow: &Flow) -> Result<(), TaskError> {
    book(flow, "deposit").await?;
    let car = flow.run(note("car")).compensate(step_gated::enqueue(1));
    tokio::try_join!(book(flow, "flight"), book_hotel(flow), car)?;
    Ok(())
}

async fn a_deadline_undoes_each_branch_as_soon_as_it_can(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_journey::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "step_vendor").await;
    fixture.probe.wait_for("refused", 1).await;
    let worker = an_hour_later(w, &fixture, worker).await;
    waits_for(&handle, "the result of step_vendor, to undo it").await;
    assert_eq!(["undo flight", "gated 1", "undo deposit"].map(|what| fixture.probe.count(what)), [1, 1, 0]);
    let deposit = fixture.client.history(handle.id()).await.unwrap().events.pop().unwrap();
    assert_eq!(deposit.waits_for.unwrap(), "the compensation step_gated");

    end_outage(&fixture).await;
    assert!(dead_letter(&fixture, &handle).await.starts_with("it still has to"));
    assert!(handle.signal(GO, ()).await.is_err());
    fixture.probe.note("opened");
    requeue(&fixture).await;
    let record = fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(record.last_failure().unwrap().message, "its timeout of 1h has passed");
    assert_eq!(fixture.probe.notes()[7..], ["look up hotel", "undo hotel", "opened", "gated 1", "undo deposit"]);
    worker.stop().await;
}

async fn a_saga_that_was_stopped_halfway_through_its_undoing_does_not_go_forward(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    fixture.probe.note("opened");
    let handle = saga_journey::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "step_vendor").await;
    fixture.probe.wait_for("refused", 1).await;
    handle.cancel("").await.unwrap();
    waits_for(&handle, "the result of step_vendor, to undo it").await;
    handle.force_cancel("").await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(outcome(requeue_of(&fixture, &handle)).await, ActionOutcome::Done);
    assert!(dead_letter(&fixture, &handle).await.contains("may have had an effect"));
    assert_eq!(["refused", "undo deposit"].map(|what| fixture.probe.count(what)), [1, 1]);
    worker.stop().await;
}

#[dtq::task]
async fn flow_rounds(flow: &Flow) -> Result<(), TaskError> {
    flow.sleep(HOUR).await;
    flow.continue_as_new(flow_rounds::enqueue()).await
}

async fn a_timeout_spans_all_rounds_and_starts_again_with_a_requeue(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut worker = fixture.worker().await;
    let handle = flow_rounds::enqueue().timeout(HOUR * 3 / 2).on(&fixture.client).await.unwrap();
    let sleeps = async || handle.record().await.unwrap()?.due_at.filter(|due| *due > w.now().plus(HOUR / 4));
    for _ in 0..2 {
        eventually("it sleeps", sleeps).await;
        worker = an_hour_later(w, &fixture, worker).await;
    }
    fixture.reaches(&handle, Status::DeadLettered).await;
    assert_eq!(outcome(requeue_of(&fixture, &handle)).await, ActionOutcome::Done);
    eventually("it sleeps again", sleeps).await;
    worker.stop().await;
}

#[dtq::task(timeout = "30m")]
async fn saga_invoicing(flow: &Flow, has_shipped: bool) -> Result<(), TaskError> {
    if has_shipped {
        flow.run(note("invoice")).await?;
        return Ok(());
    }
    flow.run(note("ship")).pivot().await?;
    flow.signal(GO).await;
    flow.continue_as_new(saga_invoicing::enqueue(true)).await
}

async fn a_passed_deadline_does_not_cancel_the_round_after_a_pivot(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_invoicing::enqueue(false).on(&fixture.client).await.unwrap();
    waits_for(&handle, "signal go").await;
    let worker = an_hour_later(w, &fixture, worker).await;
    handle.signal(GO, ()).await.unwrap();
    handle.result(TIMEOUT).await.unwrap();
    worker.stop().await;
}

#[dtq::task(dead_letter = false, timeout = "1h")]
async fn saga_impatient(flow: &Flow) -> Result<(), TaskError> {
    dtq::select! {
        shipped = flow.run(step_vendor::enqueue("ship".into())).pivot() => shipped?,
        () = flow.signal(GO) => return Err(TaskError::cancel("too slow")),
    };
    flow.run(note("invoice")).await?;
    Ok(())
}

async fn after_its_pivot_a_workflow_succeeds_or_becomes_a_dead_letter(w: &World) {
    for (gives_up, status) in [(false, Status::Succeeded), (true, Status::DeadLettered)] {
        let fixture = WorkerFixture::new(w);
        let mut worker = fixture.worker().await;
        let handle = saga_impatient::enqueue().on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("refused", 1).await;
        if gives_up {
            handle.signal(GO, ()).await.unwrap();
        } else {
            worker = an_hour_later(w, &fixture, worker).await;
        }
        waits_for(&handle, "its pivot to end").await;
        end_outage(&fixture).await;
        fixture.reaches(&handle, status).await;
        worker.stop().await;
    }
}

#[dtq::task]
async fn saga_fallback(flow: &Flow, needs_hotel: bool) -> Result<(), TaskError> {
    dtq::select! {
        hotel = book_hotel(flow) => {
            hotel?;
            return Ok(());
        }
        () = flow.sleep(HOUR) => {}
    }
    flow.signal(GO).await;
    if needs_hotel {
        return Err("no hotel".into());
    }
    flow.run(step_gated::enqueue(1)).await?;
    Ok(())
}

async fn a_loser_is_undone_at_once_and_runs_again_only_with_its_race(w: &World) {
    for needs_hotel in [false, true] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.worker().await;
        let handle = saga_fallback::enqueue(needs_hotel).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("refused", 1).await;
        let worker = an_hour_later(w, &fixture, worker).await;
        waits_for(&handle, "signal go").await;
        end_outage(&fixture).await;
        fixture.probe.wait_for("undo hotel", 1).await;
        handle.signal(GO, ()).await.unwrap();
        dead_letter(&fixture, &handle).await;

        fixture.probe.note("opened");
        let mut requeue = requeue_of(&fixture, &handle);
        if needs_hotel {
            assert_eq!(started(requeue.clone()).await, ["step_note"]);
            requeue = requeue.force();
        }
        assert_eq!(outcome(requeue).await, ActionOutcome::Done);
        handle.result(TIMEOUT).await.unwrap();
        assert_eq!(
            ["look up hotel", "undo hotel", "hotel"].map(|what| fixture.probe.count(what)),
            [1, 1, needs_hotel.into()]
        );
        worker.stop().await;
    }
}

#[dtq::task]
async fn saga_persistent(flow: &Flow) -> Result<String, TaskError> {
    loop {
        dtq::select! {
            hotel = book_hotel(flow) => return Ok(hotel?),
            () = flow.signal(GO) => {}
        }
    }
}

async fn a_workflow_that_repeats_a_loser_is_undone(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_persistent::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("refused", 1).await;
    handle.signal(GO, ()).await.unwrap();
    waits_for(&handle, "the result of step_vendor, to undo it").await;
    end_outage(&fixture).await;
    assert!(dead_letter(&fixture, &handle).await.contains("repeats a call of `step_vendor` that has lost a race"));
    assert_eq!(fixture.probe.notes(), ["refused", "back", "look up hotel", "undo hotel"]);
    worker.stop().await;
}

#[dtq::task]
async fn saga_settles_for_less(flow: &Flow, fallback: String) -> Result<String, TaskError> {
    let both = step_vendor::enqueue_many(["hotel", "car"].map(String::from));
    dtq::select! {
        _ = flow.run_many(both).compensate_with(|what| note(&format!("undo {what}"))) => {}
        () = flow.signal(GO) => {}
    }
    Ok(flow.run(step_vendor::enqueue(fallback)).await?)
}

async fn one_part_of_a_loser_cannot_be_repeated_but_another_call_can_follow(w: &World) {
    for (fallback, expected) in [("car", Status::DeadLettered), ("train", Status::Succeeded)] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.worker().await;
        let handle = saga_settles_for_less::enqueue(fallback.into()).on(&fixture.client).await.unwrap();
        let retrying = || fixture.client.queue("default").tasks().status(Status::Retrying);
        let both = async || Some(retrying().page(None, 2).await.unwrap().tasks).filter(|tasks| tasks.len() == 2);
        let steps = eventually("both parts have failed", both).await;
        fixture.probe.note("back");
        handle.signal(GO, ()).await.unwrap();
        waits_for(&handle, "the result of step_vendor, to undo it").await;
        for step in steps {
            fixture.client.run_now(&step.id, "").await.unwrap();
        }
        fixture.reaches(&handle, expected).await;
        assert_eq!(["car", "undo car", "undo hotel"].map(|what| fixture.probe.count(what)), [0, 1, 1]);
        worker.stop().await;
    }
}

#[dtq::task]
async fn saga_stay(flow: &Flow) -> Result<String, TaskError> {
    Ok(book_hotel(flow).await?)
}

#[dtq::task]
async fn flow_tries_again(flow: &Flow, continues_as_new: bool) -> Result<String, TaskError> {
    loop {
        dtq::select! {
            hotel = flow.run(saga_stay::enqueue()) => return Ok(hotel?),
            () = flow.signal(GO) => {}
        }
        if continues_as_new {
            return flow.continue_as_new(flow_tries_again::enqueue(true)).await;
        }
    }
}

async fn a_child_that_lost_a_race_is_undone_before_it_is_called_again(w: &World) {
    for continues_as_new in [false, true] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.worker().await;
        let handle = flow_tries_again::enqueue(continues_as_new).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("refused", 1).await;
        let child = task_of_step(&fixture, handle.id(), 0).await;
        handle.signal(GO, ()).await.unwrap();
        let is_undoing = async || w.record(&child).await.waits_for.filter(|what| what.ends_with("to undo it"));
        eventually("the child is being undone", is_undoing).await;
        end_outage(&fixture).await;
        handle.result(TIMEOUT).await.unwrap();
        assert_eq!(fixture.probe.notes(), ["refused", "back", "look up hotel", "undo hotel", "hotel"]);
        worker.stop().await;
    }
}

#[dtq::task(timeout = "1h", unique(until = "finished"))]
async fn saga_confirmed(flow: &Flow) -> Result<(), TaskError> {
    book(flow, "flight").await?;
    flow.signal(GO).await;
    Ok(())
}

async fn a_late_worker_does_not_time_out_a_workflow_that_can_return(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_confirmed::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "signal go").await;
    worker.stop().await;
    handle.signal(GO, ()).await.unwrap();
    w.advance(2 * HOUR);
    let worker = fixture.worker().await;
    handle.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.notes(), ["flight"]);
    worker.stop().await;
}

async fn a_cancelled_saga_refuses_calls_of_its_key_until_it_is_undone(w: &World) {
    let fixture = WorkerFixture::new(w);
    let call = || saga_confirmed::enqueue().on(&fixture.client);
    let worker = fixture.worker().await;
    let handle = call().await.unwrap();
    waits_for(&handle, "signal go").await;
    worker.stop().await;
    handle.cancel("").await.unwrap();
    let refusal = call().await.unwrap_err();
    assert!(matches!(&refusal, EnqueueError::BeingCancelled { id, .. } if id == handle.id()), "{refusal}");

    let worker = fixture.worker().await;
    fixture.reaches(&handle, Status::Cancelled).await;
    assert!(!call().await.unwrap().is_duplicate());
    worker.stop().await;
}

#[dtq::task]
async fn saga_with_two_cars(flow: &Flow, do_they_race: bool) -> Result<String, TaskError> {
    let (first, second) = (book(flow, "car"), book(flow, "car"));
    flow.signal(GO).await;
    if !do_they_race {
        return Ok(tokio::try_join!(first, second)?.0);
    }
    dtq::select! {
        car = first => Ok(car?),
        car = second => Ok(car?),
    }
}

async fn equal_calls_with_compensations_can_run_together_but_not_race(w: &World) {
    for do_they_race in [false, true] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.worker().await;
        let handle = saga_with_two_cars::enqueue(do_they_race).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("car", 2).await;
        handle.signal(GO, ()).await.unwrap();
        if do_they_race {
            assert!(dead_letter(&fixture, &handle).await.contains("repeats a call of `step_note`"));
            assert_eq!(fixture.probe.notes(), ["car", "car", "undo car", "undo car"]);
        } else {
            handle.result(TIMEOUT).await.unwrap();
            assert_eq!(fixture.probe.notes(), ["car", "car"]);
        }
        worker.stop().await;
    }
}

#[dtq::task]
async fn saga_books_again(flow: &Flow) -> Result<(), TaskError> {
    flow.run(note("car")).await?;
    let again = book(flow, "car");
    flow.signal(GO).await;
    drop(again);
    Ok(())
}

async fn a_loser_cannot_repeat_an_earlier_step(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saga_books_again::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("car", 2).await;
    handle.signal(GO, ()).await.unwrap();
    assert!(dead_letter(&fixture, &handle).await.contains("repeats a call of `step_note`"));
    worker.stop().await;
}

on_all_stores! {
    a_loser_cannot_repeat_an_earlier_step,
    equal_calls_with_compensations_can_run_together_but_not_race,
    a_child_that_lost_a_race_is_undone_before_it_is_called_again,
    a_passed_deadline_does_not_cancel_the_round_after_a_pivot,
    a_workflow_that_repeats_a_loser_is_undone,
    one_part_of_a_loser_cannot_be_repeated_but_another_call_can_follow,
    a_late_worker_does_not_time_out_a_workflow_that_can_return,
    a_cancelled_saga_refuses_calls_of_its_key_until_it_is_undone,
    a_deadline_undoes_each_branch_as_soon_as_it_can,
    a_saga_that_was_stopped_halfway_through_its_undoing_does_not_go_forward,
    a_timeout_spans_all_rounds_and_starts_again_with_a_requeue,
    after_its_pivot_a_workflow_succeeds_or_becomes_a_dead_letter,
    a_loser_is_undone_at_once_and_runs_again_only_with_its_race,
}
