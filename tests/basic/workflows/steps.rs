//! Steps, timers and the rules for a workflow function.

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;

use dtq::types::event::EventKind;
use dtq_tests::drains;
use futures_util::future::join_all;

use super::*;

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
    drains("steps to run", async || 300_u64.saturating_sub(fixture.probe.notes().len() as u64)).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 300);
    assert_eq!(fixture.probe.notes().len(), 300);
    worker.stop().await;
}

async fn steps_do_not_wait_for_a_backlog_of_workflows(w: &World) {
    let fixture = WorkerFixture::new(w);
    let workflows = flow_many::enqueue_many([5; 200]).on(&fixture.client).await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    workflows[0].result(TIMEOUT).await.unwrap();
    worker.stop().await;

    let events = w.events(&[queue("default")]).await;
    let started = events.into_iter().filter(|event| event.kind == EventKind::Started).filter_map(|event| event.task);
    let mut steps = 0;
    let mut begun = HashSet::new();
    for id in started {
        if workflows.iter().any(|workflow| *workflow.id() == id) {
            begun.insert(id);
        } else {
            steps += 1;
        }
        if steps == 5 {
            break;
        }
    }
    assert!(begun.len() < 20, "{} workflows began before the fifth step", begun.len());
}

#[dtq::task]
async fn flow_catch(flow: &Flow) -> Result<String, TaskError> {
    let failed = flow.run(step_fail::enqueue("luck".into())).await.unwrap_err();
    flow.run(step_fail::enqueue("mercy".into())).await?;
    Ok(failed.message)
}

async fn a_failed_step_returns_its_error_and_is_no_dead_letter(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().queues(["default", "elsewhere"].map(queue))).await;
    let handle = flow_catch::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::DeadLettered).await;
    let record = handle.record().await.unwrap().unwrap();
    assert_eq!(record.last_failure().unwrap().message, "step `step_fail` failed: no mercy");
    assert_eq!(fixture.client.queue("elsewhere").stats().await.unwrap().dead_lettered, 0);
    worker.stop().await;
}

#[dtq::task]
async fn flow_deadline(flow: &Flow) -> Result<String, TaskError> {
    dtq::select! {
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

/// Returns how each step ended.
#[dtq::task]
async fn flow_ends(flow: &Flow) -> Vec<String> {
    let withdrawn = flow.run(step_note::enqueue("withdrawn".into()).queue("unread")).await;
    let late = flow.run(step_note::enqueue("late".into()).queue("unread").ttl(HOUR)).await;
    let unrecorded = flow.run(step_note::enqueue("unrecorded".into()).retention(Duration::ZERO)).await;
    [withdrawn, late, unrecorded].map(|end| end.unwrap_or_else(|error| error.status.to_string())).into()
}

async fn a_workflow_gets_each_end_of_a_step(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_ends::enqueue().on(&fixture.client).await.unwrap();
    let unread = fixture.client.queue("unread");
    let waits = || async { (unread.stats().await.unwrap().queued == 1).then_some(()) };
    eventually("the first step waits", waits).await;
    // By id: the clock stands still, so a bulk cancellation could also reach the second step.
    let first = unread.tasks().list(1).await.unwrap().remove(0);
    fixture.client.cancel(&first.id, "not needed").await.unwrap();
    eventually("the second step waits", waits).await;
    w.advance(2 * HOUR);
    let other = fixture.worker_with(WorkerFixture::config().queues([queue("unread")])).await;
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

#[dtq::task]
async fn flow_race(flow: &Flow) -> Result<String, TaskError> {
    let slow = flow.run(step_wait::enqueue());
    let quick = flow.run(step_note::enqueue("quick".into()));
    dtq::select! {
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

/// Breaks the rule: it awaits a call.
#[dtq::task]
async fn flow_awaits(_flow: &Flow) -> Result<(), TaskError> {
    dtq::allow_nondeterminism!(step_note::enqueue("never".into()).await)?;
    Ok(())
}

/// Breaks the rule: it awaits a Tokio timer.
#[dtq::task]
async fn flow_tokio(flow: &Flow) {
    flow.log("began");
    dtq::allow_nondeterminism!(tokio::time::sleep(HOUR)).await;
}

/// Breaks the rule: its calls differ each time.
#[dtq::task]
async fn flow_random(flow: &Flow) -> Result<(), TaskError> {
    flow.run(step_note::enqueue(dtq::allow_nondeterminism!(fastrand::u64(..)).to_string())).await?;
    Ok(())
}

async fn a_workflow_that_breaks_the_rule_waits_for_a_correction(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().workflow_cache(0)).await;
    for (handle, words) in [
        (flow_tokio::enqueue().on(&fixture.client).await.unwrap(), "it used Tokio"),
        (
            flow_awaits::enqueue().on(&fixture.client).await.unwrap(),
            "it awaited `enqueue` directly: pass the call to `flow.run(",
        ),
        (flow_random::enqueue().on(&fixture.client).await.unwrap(), "called it with different arguments (what)"),
    ] {
        let message = blocked(&handle).await;
        assert!(message.contains(words), "{message}");
    }
    assert_eq!(fixture.probe.count("never"), 0);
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

#[dtq::task]
async fn step_count(prices: HashMap<String, u32>) -> usize {
    prices.len()
}

#[dtq::task]
async fn flow_with_map(flow: &Flow) -> Result<usize, TaskError> {
    Ok(flow.run(step_count::enqueue((0..50).map(|n| (n.to_string(), n)).collect())).await?)
}

async fn the_order_of_a_hash_map_does_not_matter_to_a_replay(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().workflow_cache(0)).await;
    let handle = flow_with_map::enqueue().on(&fixture.client).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 50);
    worker.stop().await;
}

#[dtq::task]
async fn flow_wide_race(flow: &Flow) {
    let steps = (0..4100).map(|n| flow.run(step_note::enqueue(n.to_string()).queue("unread")));
    dtq::select! {
        _ = join_all(steps) => {}
        () = flow.signal(GO) => {}
    }
}

async fn a_signal_wins_against_thousands_of_steps(w: &World) {
    let fixture = WorkerFixture::new(w);
    let unread = fixture.client.queue("unread");
    let early = flow_wide_race::enqueue().on(&fixture.client).await.unwrap();
    early.signal(GO, ()).await.unwrap();
    let worker = fixture.worker().await;
    early.result(TIMEOUT).await.unwrap();
    assert_eq!(unread.stats().await.unwrap().cancelled, 0, "the race was decided before a step was enqueued");

    let late = flow_wide_race::enqueue().on(&fixture.client).await.unwrap();
    drains("steps to enqueue", async || 4100 - unread.stats().await.unwrap().queued).await;
    fixture.reaches(&late, Status::Waiting).await;
    late.signal(GO, ()).await.unwrap();
    drains("steps to cancel", async || unread.stats().await.unwrap().queued).await;
    late.result(TIMEOUT).await.unwrap();
    cancelled_unread(&fixture, 4100).await;
    worker.stop().await;
}

/// How often each workflow function was called.
static CALLS: Mutex<Vec<u64>> = Mutex::new(Vec::new());

#[dtq::task]
async fn flow_counted(flow: &Flow, token: u64) -> Result<(), TaskError> {
    CALLS.lock().unwrap().push(token);
    for n in 0..5 {
        flow.log(format!("step {n}"));
        flow.run(step_note::enqueue(n.to_string())).await?;
    }
    Ok(())
}

async fn a_cached_workflow_is_not_replayed_and_a_replay_logs_nothing(w: &World) {
    for (cache, calls) in [(1 << 20, 1), (0, 6)] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.worker_with(WorkerFixture::config().workflow_cache(cache)).await;
        let token = fastrand::u64(..);
        let handle = flow_counted::enqueue(token).on(&fixture.client).await.unwrap();
        handle.result(TIMEOUT).await.unwrap();
        assert_eq!(CALLS.lock().unwrap().iter().filter(|&&called| called == token).count(), calls);
        assert_eq!(log(&handle).await, ["step 0", "step 1", "step 2", "step 3", "step 4"]);
        worker.stop().await;
    }
}

/// The workflows that may return from their blocking call.
static RELEASED: Mutex<Vec<u64>> = Mutex::new(Vec::new());

#[dtq::task]
async fn flow_blocking(_flow: &Flow, token: u64) {
    while !RELEASED.lock().unwrap().contains(&token) {
        dtq::allow_nondeterminism!(std::thread::sleep(Duration::from_millis(50)));
    }
}

async fn a_function_that_blocks_its_thread_is_reported_and_stalls_no_other(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    let token = fastrand::u64(..);
    let handle = flow_blocking::enqueue(token).on(&fixture.client).await.unwrap();
    assert!(blocked(&handle).await.contains("has blocked its thread"));
    flow_chain::enqueue("a".into()).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();

    RELEASED.lock().unwrap().push(token);
    assert_eq!(fixture.runs_out(&handle).await.status, Status::Succeeded);
    worker.stop().await;
}

#[dtq::task]
async fn flow_varied(flow: &Flow) -> Result<(), TaskError> {
    flow.run(step_note::enqueue("a".into())).named("first").await?;
    flow.enqueue(step_note::enqueue("detached".into()));
    let _ = flow.run_many(step_gated::enqueue_many(0..3)).await;
    dtq::select! {
        () = flow.signal(GO) => {}
        () = flow.sleep(HOUR) => {}
    }
    flow.run(step_note::enqueue("last".into()).queue("unread")).await?;
    Ok(())
}

async fn the_history_shows_steps_timers_and_signals(w: &World) {
    use dtq::HistoryEventKind::{Enqueue, Signal as Wait, Step, Timer};
    use dtq::HistoryEventState::{Cancelled, Done, Failed, Open, Unread};

    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_varied::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&handle, "signal go").await;
    handle.signal(GO, ()).await.unwrap();
    waits_for(&handle, "step_note").await;
    w.advance(HOUR / 60);
    handle.signal(Signal::new("other"), 7).await.unwrap();

    let events = fixture.client.history(handle.id()).await.unwrap().events;
    let shown: Vec<_> = events.iter().map(|event| (event.kind, event.name.as_str(), event.state)).collect();
    let expected = [
        (Step, "first", Done),
        (Enqueue, "step_note", Done),
        (Step, "step_gated", Failed),
        (Wait, "go", Done),
        (Timer, "", Cancelled),
        (Step, "step_note", Open),
        (Wait, "other", Unread),
    ];
    assert_eq!(shown, expected);
    assert_eq!((events[0].value.as_deref(), events[2].tasks, events[2].failed), (Some("\"a!\""), 3, 1));
    let open = w.get(&task_of_step(&fixture, handle.id(), 2).await).await.unwrap();
    assert_eq!(open.parent.as_ref(), Some(handle.id()));
    worker.stop().await;
}

async fn a_blocked_workflow_outlives_the_attempts_of_a_caller_without_its_definition(w: &World) {
    let fixture = WorkerFixture::new(w);
    let id = w.enqueue(dtq_tests::task("flow_awaits").payload("{}").max_attempts(1)).await;
    let worker = fixture.worker().await;
    blocked(&fixture.client.handle::<()>(id)).await;
    worker.stop().await;
}

on_all_stores! {
    a_blocked_workflow_outlives_the_attempts_of_a_caller_without_its_definition,
    a_chain_passes_results_on_and_calls_each_step_once,
    parallel_steps_all_end,
    many_steps_return_their_results_in_order,
    steps_do_not_wait_for_a_backlog_of_workflows,
    a_failed_step_returns_its_error_and_is_no_dead_letter,
    a_time_counts_from_the_call_however_long_the_workflow_was_queued,
    a_workflow_gets_each_end_of_a_step,
    nested_workflows_need_one_slot,
    a_dropped_step_is_cancelled,
    a_workflow_that_breaks_the_rule_waits_for_a_correction,
    a_workflow_that_loses_five_workers_in_a_row_becomes_a_dead_letter,
    the_order_of_a_hash_map_does_not_matter_to_a_replay,
    a_signal_wins_against_thousands_of_steps,
    a_cached_workflow_is_not_replayed_and_a_replay_logs_nothing,
    a_function_that_blocks_its_thread_is_reported_and_stalls_no_other,
    the_history_shows_steps_timers_and_signals,
}
