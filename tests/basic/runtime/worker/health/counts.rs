//! What a worker reports about its attempts.

use std::time::Duration;

use dtq::TaskError;
use dtq::types::Status;
use dtq::types::metrics::{AttemptCounts, SeriesSpan};
use dtq_tests::{
    DEFAULT, Probe, WorkerFixture, World, eventually, lasting, on_all_stores, on_simulated_time, task, with,
};

#[dtq::task(max_attempts = 2)]
async fn tallied(#[state] probe: &Probe, fails: bool) -> Result<(), TaskError> {
    probe.gate().await;
    if fails { Err(std::io::Error::other("down").into()) } else { Ok(()) }
}

async fn total(fixture: &WorkerFixture<'_>) -> AttemptCounts {
    fixture.client.queue(DEFAULT).series(SeriesSpan::Day).await.unwrap().iter().map(|point| &point.counts).sum()
}

async fn attempts_are_in_the_series_when_the_worker_has_stopped(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    fixture.probe.open(4);
    for fails in [false, false, true] {
        fixture.runs_out(&fixture.client.scope(async { tallied::enqueue(fails).await }).await.unwrap()).await;
    }
    worker.stop().await;
    let AttemptCounts { succeeded, retried, failed, other, waits, durations, .. } = total(&fixture).await;
    assert_eq!([succeeded, retried, failed, other, waits.count(), durations.count()], [2, 1, 1, 0, 4, 4]);
}

async fn a_lost_attempt_is_a_failure(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = tallied::enqueue(false).max_attempts(1).on(&fixture.client).await.unwrap();
    let doomed = fixture.process().await;
    fixture.reaches(&handle, Status::Running).await;
    doomed.kill();

    fixture.process().await;
    fixture.reaches(&handle, Status::DeadLettered).await;
    lasting(Duration::from_secs(20)).await;
    let counts = total(&fixture).await;
    assert_eq!(counts, with!(AttemptCounts::default(), failed = 1));
}

async fn a_heartbeat_has_the_version_and_the_running_tasks(w: &World) {
    let fixture = WorkerFixture::new(w);
    let id = w.enqueue(task("tallied").payload(r#"{"fails":false}"#)).await;
    let before = w.now();
    let worker = fixture.worker_with(WorkerFixture::config().version("1.8.0")).await;
    let busy =
        || async { fixture.client.workers().await.unwrap().pop().filter(|info| !info.longest_running.is_empty()) };
    let info = eventually("a heartbeat with a task", busy).await;
    assert_eq!(
        (&*info.version, &info.longest_running[0].id, &*info.longest_running[0].task),
        ("1.8.0", &id, "tallied")
    );
    assert!((before..=w.now()).contains(&info.longest_running[0].since));
    fixture.probe.open(1);
    worker.stop().await;
}

on_all_stores! {
    attempts_are_in_the_series_when_the_worker_has_stopped,
    a_heartbeat_has_the_version_and_the_running_tasks,
}

on_simulated_time! {
    a_lost_attempt_is_a_failure,
}

#[cfg(feature = "standard")]
mod redis_only {
    use dtq_tests::Monitor;

    use super::*;

    /// `redis_store/command_counts.rs` limits the commands of claims and settles. This test shows that a worker counts
    /// outside of them.
    #[tokio::test]
    async fn counting_takes_no_command_for_each_task() {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        w.enqueue_new(vec![task("tallied").payload(r#"{"fails":false}"#).build(); 200]).await;
        fixture.probe.open(200);
        let mut monitor = Monitor::start(w.server());
        let worker = fixture.worker().await;
        eventually("all succeed", || async { (w.stats().await.succeeded == 200).then_some(()) }).await;
        worker.stop().await;
        let mut is_counting = false;
        let mut calls = 0;
        for (sender, command) in monitor.seen_by(w.server()) {
            if sender != "lua" {
                is_counting = command.contains("_add_to_series");
                calls += usize::from(is_counting);
            }
            assert!(is_counting || !command.contains("}:series:"), "{command}");
        }
        // One call at the exit, and one for each 10 s that `eventually` may wait.
        assert!((1..10).contains(&calls), "{calls}");
        assert_eq!(total(&fixture).await.succeeded, 200);
    }

    #[tokio::test]
    async fn a_heartbeat_of_an_earlier_release_is_readable() {
        let w = World::redis().await;
        w.heartbeat(dtq_tests::info("old"), dtq_tests::LEASE).await;
        let text = r#"1 600000 {"concurrency":7,"running":0,"hanging":0,"queues":[],"tasks":[]}"#;
        w.server().command::<()>(&["HSET", "dtq:{@fleet}:workers", "old", text]);
        let info = w.store().fleet().await.unwrap().workers.remove(0);
        assert_eq!((info.concurrency, &*info.version), (7, ""));
    }
}
