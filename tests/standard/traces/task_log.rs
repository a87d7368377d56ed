//! The `tracing` events of a task in its own log.
#![allow(clippy::panic, reason = "a task panics on purpose")]

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::LogLine;
use dtq_tests::{WorkerFixture, World, eventually, on_all_stores};
use tracing::Instrument;

fn fixture(w: &World) -> WorkerFixture<'_> {
    crate::install_subscriber();
    WorkerFixture::new(w)
}

/// Waits for the end of a task, and returns its log.
async fn log_of(w: &World, handle: &Handle<()>) -> Vec<String> {
    let finished = || async { w.get(handle.id()).await.filter(|record| record.status.is_terminal()) };
    eventually("the task ends", finished).await.log.into_iter().map(|line| line.text).collect()
}

#[dtq::task]
async fn logs_everywhere() {
    tracing::warn!(order = 7, card = "visa", "declined");
    log::info!("through the log crate");
    let nested = async {
        tracing::debug!("nested");
        tokio::spawn(async { tracing::info!("spawned") }.in_current_span()).await.unwrap();
    };
    nested.instrument(tracing::trace_span!("nested")).await;
    tracing::info!(target: "dtq_shop", "a similar crate name");

    tracing::trace!("below the level");
    tokio::spawn(async { tracing::error!("outside of the span") }).await.unwrap();
    tracing::error!(target: "dtq_runtime::client", "from dtq");
    log::error!(target: "tokio_postgres::query", "from a driver");
    Client::current().unwrap().queues().await.unwrap();
}

#[dtq::task]
fn logs_on_a_thread(ctx: &Context) {
    tracing::info!("first");
    ctx.log("second");
}

async fn a_task_gets_its_own_events_and_no_others(w: &World) {
    let fixture = fixture(w);
    let everywhere = logs_everywhere::enqueue().on(&fixture.client).await.unwrap();
    let plain = logs_on_a_thread::enqueue().on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    let expected = [
        r#"WARN declined order=7 card="visa""#,
        "INFO through the log crate",
        "DEBUG nested",
        "INFO spawned",
        "INFO a similar crate name",
    ];
    assert_eq!(log_of(w, &everywhere).await, expected);
    assert_eq!(log_of(w, &plain).await, ["INFO first", "second"]);
    worker.stop().await;
}

#[dtq::task(max_attempts = 1)]
async fn logs_and_fails(how: String) -> Result<(), TaskError> {
    for _ in 0..2 * LogLine::IN_RECORD {
        tracing::info!("{}", "é".repeat(LogLine::MAX_TEXT));
    }
    tracing::error!("the last line");
    match how.as_str() {
        "panic" => panic!("in the handler"),
        "timeout" => std::future::pending().await,
        _ => Err("declined".into()),
    }
}

async fn the_last_lines_before_a_failure_are_stored_within_the_limits(w: &World) {
    let fixture = fixture(w);
    let worker = fixture.worker().await;
    for how in ["error", "panic", "timeout"] {
        let call = logs_and_fails::enqueue(how.into()).timeout(Duration::from_millis(10));
        let lines = log_of(w, &call.on(&fixture.client).await.unwrap()).await;
        assert_eq!(lines.last().unwrap(), "ERROR the last line", "{how}");
        assert!((60..=LogLine::IN_RECORD).contains(&lines.len()), "{how}: {}", lines.len());
        assert!(lines.iter().all(|line| line.len() <= LogLine::MAX_TEXT), "{how}");
    }
    worker.stop().await;
}

#[dtq::task]
async fn logs_around_a_step(flow: &Flow) -> Result<(), TaskError> {
    let nested = async {
        tracing::info!("before");
        let result = flow.run(logs_on_a_thread::enqueue()).await;
        tracing::info!("after");
        result
    };
    nested.instrument(tracing::info_span!("nested")).await?;
    Ok(())
}

async fn a_workflow_gets_each_line_once_whether_it_is_cached_or_replayed(w: &World) {
    let fixture = fixture(w);
    for config in [WorkerFixture::config(), WorkerFixture::config().workflow_cache(0)] {
        let worker = fixture.worker_with(config).await;
        let handle = logs_around_a_step::enqueue().on(&fixture.client).await.unwrap();
        assert_eq!(log_of(w, &handle).await, ["INFO before", "INFO after"]);
        worker.stop().await;
    }
}

#[dtq::task(batch(size = 2, wait = "1h"))]
async fn logs_in_a_batch(#[each] rows: Vec<u64>) {
    tracing::info!(rows = rows.len(), "writing");
}

async fn each_task_of_a_batch_gets_its_lines(w: &World) {
    let fixture = fixture(w);
    let first = logs_in_a_batch::enqueue(1).on(&fixture.client).await.unwrap();
    let second = logs_in_a_batch::enqueue(2).on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    for handle in [first, second] {
        assert_eq!(log_of(w, &handle).await, ["INFO writing rows=2"]);
    }
    worker.stop().await;
}

on_all_stores! {
    a_task_gets_its_own_events_and_no_others,
    the_last_lines_before_a_failure_are_stored_within_the_limits,
    a_workflow_gets_each_line_once_whether_it_is_cached_or_replayed,
    each_task_of_a_batch_gets_its_lines,
}
