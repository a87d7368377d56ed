//! Following a task live.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::{LogLine, Status};
use dtq::{ResultError, Update, Watch};
use dtq_tests::{DEFAULT, Probe, WorkerFixture, World, on_all_stores, promptly, unknown_id};

/// Logs the numbers up to `lines`, each padded to `width`, before and after the gate.
#[dtq::task]
async fn counts_twice(ctx: &Context, #[state] probe: &Probe, lines: usize, width: usize) -> usize {
    (0..lines).for_each(|n| ctx.log(format!("{n:width$}")));
    ctx.progress(0.5, "at the gate");
    probe.gate().await;
    (lines..2 * lines).for_each(|n| ctx.log(format!("{n:width$}")));
    2 * lines
}

#[dtq::task(max_attempts = 2, backoff = fixed("1ms"))]
async fn logs_and_gives_up(ctx: &Context) -> Result<(), TaskError> {
    ctx.log("trying");
    ctx.log("failing");
    Err("the provider is down".into())
}

#[dtq::task]
async fn narrates(flow: &Flow) -> Result<usize, TaskError> {
    flow.log("before");
    flow.progress(0.5, "half");
    let count = flow.run(counts_twice::enqueue(1, 1)).await?;
    flow.log("after");
    Ok(count)
}

/// Returns the updates up to the first that matches.
async fn until<T>(updates: &mut Watch<T>, is_last: fn(&Update<T>) -> bool) -> Vec<Update<T>> {
    let mut all = Vec::new();
    while !all.last().is_some_and(is_last) {
        all.push(promptly("an update", updates.next()).await.expect("the stream has ended"));
    }
    all
}

/// Returns the remaining updates, and the outcome.
async fn finish<T>(mut updates: Watch<T>) -> (Vec<Update<T>>, Result<T, ResultError>) {
    let mut all = until(&mut updates, |update| matches!(update, Update::Finished(_))).await;
    assert!(updates.next().await.is_none());
    let Some(Update::Finished(outcome)) = all.pop() else { unreachable!() };
    (all, outcome)
}

const fn is_progress<T>(update: &Update<T>) -> bool {
    matches!(update, Update::Progress(_))
}

fn lines<T>(updates: &[Update<T>]) -> impl Iterator<Item = &LogLine> {
    updates.iter().filter_map(|update| if let Update::Log(line) = update { Some(line) } else { None })
}

fn numbers<T>(updates: &[Update<T>]) -> Vec<usize> {
    lines(updates).map(|line| line.text.trim().parse().unwrap()).collect()
}

fn skips<T>(updates: &[Update<T>]) -> usize {
    updates.iter().filter(|update| matches!(update, Update::Skipped)).count()
}

async fn each_line_arrives_once_and_a_cursor_resumes(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = counts_twice::enqueue(300, 1).on(&fixture.client).await.unwrap();
    let mut updates = handle.watch();
    assert!(matches!(updates.next().await, Some(Update::Status { status: Status::Queued, attempt: 1, .. })));

    let worker = fixture.worker().await;
    let mut live = until(&mut updates, is_progress).await;
    assert_eq!(numbers(&live), Vec::from_iter(0..300), "they arrive while the task runs");
    let position = lines(&live).nth(249).unwrap().position;
    fixture.probe.open(1);
    let (rest, outcome) = finish(updates).await;
    live.extend(rest);
    assert_eq!((numbers(&live), skips(&live), outcome.unwrap()), (Vec::from_iter(0..600), 0, 600));
    assert!(live.iter().any(|update| matches!(update, Update::Status { status: Status::Running, .. })));

    let (resumed, outcome) = finish(handle.watch_after(position)).await;
    assert_eq!((numbers(&resumed), skips(&resumed), outcome.unwrap()), (Vec::from_iter(250..600), 0, 600));
    worker.stop().await;
}

async fn a_watcher_learns_that_lines_are_missing(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    // Each line counts as 1 KiB.
    let handle = counts_twice::enqueue(1000, 992).on(&fixture.client).await.unwrap();
    fixture.probe.open(1);
    fixture.reaches(&handle, Status::Succeeded).await;
    let (updates, _) = finish(handle.watch()).await;
    assert!(matches!(updates[0], Update::Skipped));
    assert!(numbers(&updates).ends_with(&Vec::from_iter(2000 - 256..2000)));
    worker.stop().await;
}

async fn the_log_of_each_attempt_precedes_the_failure(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = logs_and_gives_up::enqueue().on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    let ((updates, outcome), _) = tokio::join!(finish(handle.watch()), fixture.runs_out(&handle));
    let log = Vec::from_iter(lines(&updates).map(|line| (line.attempt, line.is_first, line.text.as_str())));
    assert_eq!(log, [(1, true, "trying"), (1, false, "failing"), (2, true, "trying"), (2, false, "failing")]);
    assert_eq!(outcome.unwrap_err().failure().unwrap().message, "the provider is down");
    worker.stop().await;

    let mut earlier = handle.watch();
    until(&mut earlier, |update| matches!(update, Update::Finished(_))).await;
    fixture.client.requeue([handle.id().clone()]).send("a test").await.unwrap();
    until(&mut handle.watch(), |update| matches!(update, Update::Status { status: Status::Queued, .. })).await;
}

async fn a_workflow_is_followed_across_its_steps(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let mut updates = narrates::enqueue().on(&fixture.client).await.unwrap().watch();
    let first = until(&mut updates, |update| matches!(update, Update::Status { status: Status::Waiting, .. })).await;
    assert!(first.iter().any(is_progress));
    fixture.probe.open(1);
    let (rest, outcome) = finish(updates).await;
    let log = Vec::from_iter(lines(&first).chain(lines(&rest)).map(|line| (line.is_first, line.text.as_str())));
    assert_eq!((log, outcome.unwrap()), (vec![(true, "before"), (false, "after")], 2));
    worker.stop().await;
}

async fn a_task_without_a_record_ends_the_stream(w: &World) {
    let fixture = WorkerFixture::new(w);
    let (_, outcome) = finish(fixture.client.handle::<()>(unknown_id(DEFAULT)).watch()).await;
    assert!(matches!(outcome, Err(ResultError::NotFound { .. })), "{outcome:?}");

    let handle = counts_twice::enqueue(1, 1).retention(Duration::ZERO).on(&fixture.client).await.unwrap();
    let mut updates = handle.watch();
    let worker = fixture.worker().await;
    until(&mut updates, is_progress).await;
    fixture.probe.open(1);
    let (rest, outcome) = finish(updates).await;
    assert!(matches!(outcome, Err(ResultError::ResultExpired { .. })), "{outcome:?}");
    assert_eq!(skips(&rest), 1, "its last lines were deleted with it");
    worker.stop().await;
}

async fn a_watcher_that_is_not_polled_holds_up_no_other(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = counts_twice::enqueue(200, 1).on(&fixture.client).await.unwrap();
    // Each of these is left in the middle of a read, which the others would share.
    let mut stalled = Vec::new();
    for _ in 0..3 {
        let mut updates = handle.watch();
        while futures_util::poll!(std::pin::pin!(updates.next())).is_ready() {}
        stalled.push(updates);
        until(&mut handle.watch(), is_progress).await;
    }
    fixture.probe.open(1);
    assert_eq!(numbers(&finish(handle.watch()).await.0).len(), 400);
    worker.stop().await;
}

on_all_stores! {
    each_line_arrives_once_and_a_cursor_resumes,
    a_watcher_learns_that_lines_are_missing,
    the_log_of_each_attempt_precedes_the_failure,
    a_workflow_is_followed_across_its_steps,
    a_task_without_a_record_ends_the_stream,
    a_watcher_that_is_not_polled_holds_up_no_other,
}
