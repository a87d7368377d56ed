//! Errors and outcomes of tasks that did not simply succeed.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::event::EventKind;
use dtq::types::{ErrorKind, Status};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, failures, on_all_stores};

const MINUTE: Duration = Duration::from_secs(60);

/// Fails before this attempt.
#[dtq::task(backoff = fixed("10m"))]
async fn fails_until(ctx: &Context, attempt: u32) -> Result<u32, TaskError> {
    match ctx.attempt() {
        now if now < attempt => Err(TaskError::new(format!("attempt {now} fails on purpose"))),
        now => Ok(now),
    }
}

/// Fails with one of the errors that control the retry.
#[dtq::task(backoff = fixed("10m"), max_attempts = 3)]
async fn fails_as(how: String) -> Result<(), TaskError> {
    match how.as_str() {
        "permanent" => Err(TaskError::permanent("no way")),
        "marked" => Ok("seven".parse::<u8>().map(drop).permanent()?),
        "retry after" => Err(TaskError::with_backoff(MINUTE, "not yet")),
        "marked retry after" => Ok("seven".parse::<u8>().map(drop).with_backoff(MINUTE)?),
        "snooze" => Err(TaskError::snooze(MINUTE)),
        _ => Ok(std::fs::read(how).map(drop)?),
    }
}

#[dtq::task(backoff = fixed("10m"), max_attempts = 3)]
async fn fails_with_anyhow(permanent: bool) -> anyhow::Result<()> {
    use anyhow::Context as _;
    let parsed = "seven".parse::<u8>();
    let parsed = if permanent { parsed.permanent().context("row 7")? } else { parsed.context("row 8")? };
    anyhow::bail!("{parsed} was parsed");
}

#[dtq::task(backoff = fixed("10m"), max_attempts = 3)]
fn fails_plainly() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    Err("a boxed error".into())
}

/// Ends in the given way the first time, and succeeds the second time.
#[dtq::task(backoff = fixed("10m"), max_attempts = 1)]
async fn ends_as(ctx: &Context, #[state] probe: &Probe, how: String) -> Result<u32, TaskError> {
    probe.note(format!("{how} {}", ctx.attempt()));
    match how.as_str() {
        "drop" => Err(TaskError::cancel("no longer needed")),
        "retry" => Err(TaskError::with_backoff(MINUTE, "busy")),
        "retry after" if ctx.attempt() == 1 => Err(TaskError::with_backoff(MINUTE, "busy")),
        "snooze" if probe.count("snooze 1") < 4 => Err(TaskError::snooze(MINUTE)),
        _ => Ok(ctx.attempt()),
    }
}

async fn an_error_is_retried_after_the_backoff_until_it_works(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = fails_until::enqueue(2).on(&fixture.client).await.unwrap();
    let waiting = fixture.reaches(&handle, Status::Retrying).await;
    assert_eq!(failures(&waiting), [(1, ErrorKind::Error, "attempt 1 fails on purpose")]);
    let ended = waiting.attempts[0].ended_at;
    w.assert_passed(waiting.due_at.unwrap().since(ended), 10 * MINUTE);
    w.advance(10 * MINUTE);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 2);
    worker.stop().await;
}

async fn the_last_attempt_ends_among_the_dead_letters_with_the_errors_text(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = fails_until::enqueue(9).max_attempts(3).on(&fixture.client).await.unwrap();
    let record = fixture.runs_out(&handle).await;
    assert_eq!((record.status, record.attempt), (Status::DeadLettered, 3));
    let texts: Vec<_> = failures(&record).into_iter().map(|(number, _, text)| (number, text.to_owned())).collect();
    assert_eq!(texts, [1, 2, 3].map(|n| (n, format!("attempt {n} fails on purpose"))));
    let dead = w.dead_letters().await;
    assert_eq!((dead.len(), &dead[0].id, dead[0].attempt), (1, handle.id(), 3));
    assert_eq!(dead[0].last_failure.as_ref().unwrap().message, "attempt 3 fails on purpose");
    assert_eq!(w.events_of(handle.id()).await.last(), Some(&EventKind::DeadLettered));
    let error = handle.result(TIMEOUT).await.unwrap_err().to_string();
    assert!(error.contains("dead_lettered: attempt 3 fails on purpose"), "{error}");
    worker.stop().await;
}

async fn a_task_that_wants_no_dead_letter_fails(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = fails_until::enqueue(9).max_attempts(1).dead_letter(false).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::Failed).await;
    assert!(w.dead_letters().await.is_empty());
    worker.stop().await;
}

async fn a_permanent_error_fails_at_once(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for (how, text) in [("permanent", "no way"), ("marked", "invalid digit found in string")] {
        let handle = fails_as::enqueue(how.into()).on(&fixture.client).await.unwrap();
        let record = fixture.reaches(&handle, Status::DeadLettered).await;
        assert_eq!(failures(&record), [(1, ErrorKind::Permanent, text)], "{how}");
    }
    let handle = fails_with_anyhow::enqueue(true).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&handle, Status::DeadLettered).await;
    assert_eq!(failures(&record), [(1, ErrorKind::Permanent, "row 7: invalid digit found in string")]);
    worker.stop().await;
}

async fn other_errors_are_retried_whatever_their_type(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let anyhow = fails_with_anyhow::enqueue(false).on(&fixture.client).await.unwrap();
    let boxed = fails_plainly::enqueue().on(&fixture.client).await.unwrap();
    let io = fails_as::enqueue("/there/is/no/such/file".into()).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&anyhow, Status::Retrying).await;
    assert_eq!(failures(&record), [(1, ErrorKind::Error, "row 8: invalid digit found in string")]);
    assert_eq!(failures(&fixture.reaches(&boxed, Status::Retrying).await), [(1, ErrorKind::Error, "a boxed error")]);
    assert!(failures(&fixture.reaches(&io, Status::Retrying).await)[0].2.contains("No such file"));
    worker.stop().await;
}

async fn an_error_may_set_the_time_of_the_next_attempt(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for how in ["retry after", "marked retry after"] {
        let handle = fails_as::enqueue(how.into()).on(&fixture.client).await.unwrap();
        let record = fixture.reaches(&handle, Status::Retrying).await;
        w.assert_passed(record.due_at.unwrap().since(record.attempts[0].ended_at), MINUTE);
    }
    worker.stop().await;
}

async fn a_retry_with_its_own_delay_uses_an_attempt(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = ends_as::enqueue("retry after".into()).max_attempts(2).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&handle, Status::Retrying).await;
    assert_eq!(failures(&record)[0].1, ErrorKind::Error);
    w.advance(MINUTE);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 2);
    let handle = ends_as::enqueue("retry".into()).max_attempts(2).on(&fixture.client).await.unwrap();
    assert_eq!(fixture.runs_out(&handle).await.status, Status::DeadLettered, "asking burns attempts");
    worker.stop().await;
}

async fn a_snooze_burns_no_attempt(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = ends_as::enqueue("snooze".into()).on(&fixture.client).await.unwrap();
    let record = fixture.runs_out(&handle).await;
    assert_eq!((record.status, record.attempt, record.attempts.len()), (Status::Succeeded, 1, 0));
    assert_eq!(fixture.probe.count("snooze 1"), 4);
    let handle = fails_as::enqueue("snooze".into()).max_attempts(1).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&handle, Status::Delayed).await;
    assert_eq!((record.attempt, record.attempts.len()), (1, 0), "an error may ask for it, too");
    worker.stop().await;
}

async fn a_dropped_task_is_cancelled(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = ends_as::enqueue("drop".into()).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;
    assert!(w.dead_letters().await.is_empty());
    let error = handle.result(TIMEOUT).await.unwrap_err().to_string();
    assert!(error.contains("cancelled: no longer needed"), "{error}");
    worker.stop().await;
}

on_all_stores! {
    an_error_is_retried_after_the_backoff_until_it_works,
    the_last_attempt_ends_among_the_dead_letters_with_the_errors_text,
    a_task_that_wants_no_dead_letter_fails,
    a_permanent_error_fails_at_once,
    other_errors_are_retried_whatever_their_type,
    an_error_may_set_the_time_of_the_next_attempt,
    a_retry_with_its_own_delay_uses_an_attempt,
    a_snooze_burns_no_attempt,
    a_dropped_task_is_cancelled,
}
