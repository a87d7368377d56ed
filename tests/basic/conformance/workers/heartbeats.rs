//! Heartbeats.

use std::time::Duration;

use dtq::types::Timestamp;
use dtq::types::event::EventKind;
use dtq::types::worker::{ProgramVersion, WorkerInfo};
use dtq_tests::{World, on_all_stores, queue, task, with, worker};

const TTL: Duration = Duration::from_secs(60);

fn info(name: &str, running: u32) -> WorkerInfo {
    // The store must ignore the times that the worker sends.
    with!(
        WorkerInfo::new(worker(name)),
        queues = ["high", "default", "low"].map(queue).to_vec(),
        tasks = vec!["billing:charge".into(), "refund".into()],
        concurrency = 8,
        running = running,
        threads = 4,
        busy_threads = 1,
        hanging = 2,
        stalled = Some("claim tasks".into()),
        version = String::new(),
        started_at = Timestamp::from_millis(1),
        last_heartbeat_at = Timestamp::from_millis(2)
    )
}

async fn beat(w: &World, name: &str, running: u32) {
    w.heartbeat(info(name, running), TTL).await;
}

async fn listed(w: &World) -> Vec<WorkerInfo> {
    w.store().fleet().await.unwrap().workers
}

async fn event_kinds(w: &World) -> Vec<EventKind> {
    w.events(&[]).await.into_iter().map(|event| event.kind).collect()
}

async fn a_live_worker_is_listed_with_what_it_said(w: &World) {
    assert_eq!(listed(w).await, []);
    beat(w, "w1", 3).await;
    let info = listed(w).await.remove(0);
    assert_eq!((info.id, info.concurrency, info.running, info.hanging), (worker("w1"), 8, 3, 2));
    assert_eq!((info.threads, info.busy_threads), (4, 1));
    assert_eq!(info.queues, ["high", "default", "low"].map(queue));
    assert_eq!(info.tasks, ["billing:charge", "refund"]);
    assert_eq!(info.stalled.as_deref(), Some("claim tasks"));
}

async fn a_worker_may_report_no_tasks(w: &World) {
    w.heartbeat(with!(info("w1", 0), tasks = Vec::new()), TTL).await;
    assert_eq!(listed(w).await.remove(0).tasks, [""; 0]);
}

async fn a_heartbeat_is_dated_by_the_stores_clock(w: &World) {
    let now = w.record(&w.enqueue(task("probe")).await).await.enqueued_at;
    beat(w, "w1", 0).await;
    w.advance(TTL / 2);
    beat(w, "w1", 5).await;
    let info = listed(w).await.remove(0);
    w.assert_passed(info.started_at.since(now), Duration::ZERO);
    w.assert_passed(info.last_heartbeat_at.since(info.started_at), TTL / 2);
    assert_eq!(info.running, 5);
}

async fn a_dead_worker_is_not_listed_any_more(w: &World) {
    beat(w, "w1", 0).await;
    w.advance(TTL - w.slack() - Duration::from_secs(1));
    assert_eq!(listed(w).await.len(), 1);
    w.advance(w.slack() + Duration::from_secs(2));
    assert_eq!(listed(w).await, []);
}

async fn a_worker_that_sends_heartbeats_stays_listed(w: &World) {
    for _ in 0..5 {
        beat(w, "w1", 0).await;
        w.advance(TTL / 2);
    }
    assert_eq!(listed(w).await.len(), 1);
}

async fn only_the_first_heartbeat_writes_an_event(w: &World) {
    for _ in 0..3 {
        beat(w, "w1", 0).await;
    }
    assert_eq!(event_kinds(w).await, [EventKind::WorkerStarted]);
}

async fn a_deregistration_removes_the_worker_and_writes_an_event(w: &World) {
    beat(w, "w1", 0).await;
    beat(w, "w2", 0).await;
    w.store().deregister("w1").await.unwrap();
    assert_eq!(listed(w).await.into_iter().map(|info| info.id).collect::<Vec<_>>(), [worker("w2")]);
    assert_eq!(event_kinds(w).await, [EventKind::WorkerStarted, EventKind::WorkerStarted, EventKind::WorkerStopped]);
}

async fn a_deregistration_of_a_stranger_is_no_error(w: &World) {
    w.store().deregister("stranger").await.unwrap();
    assert_eq!(listed(w).await, []);
}

async fn leases_stay_after_a_deregistration(w: &World) {
    beat(w, "w1", 1).await;
    let held = w.running(task("a")).await;
    w.store().deregister("w1").await.unwrap();
    assert!(w.sweep(1).await.is_empty());
    w.succeed(&held).await;
}

async fn workers_are_listed_by_start_time(w: &World) {
    for name in ["c", "a", "b"] {
        beat(w, name, 0).await;
        w.advance(Duration::from_secs(1));
    }
    beat(w, "c", 0).await;
    let names: Vec<_> = listed(w).await.into_iter().map(|info| info.id.to_string()).collect();
    assert_eq!(names, ["c", "a", "b"]);
}

async fn a_worker_is_seen_by_every_handle(w: &World) {
    beat(w, "w1", 2).await;
    let second = w.second_store().await;
    assert_eq!(second.fleet().await.unwrap().workers, listed(w).await);
}

async fn start(w: &World, name: &str, version: &str) {
    w.heartbeat(with!(info(name, 0), version = version.into()), TTL).await;
}

async fn a_version_starts_with_its_first_worker_and_again_after_a_rollback(w: &World) {
    for (name, version) in [("a", "1.7"), ("b", "1.8 beta"), ("a", "1.7"), ("c", "1.7"), ("d", "")] {
        start(w, name, version).await;
    }
    w.advance(TTL * 2);
    start(w, "restarted", "1.8 beta").await;
    start(w, "rolled-back", "1.7").await;
    let versions = w.store().fleet().await.unwrap().versions;
    assert!(versions.iter().map(|version| &version.name).eq(["1.7", "1.8 beta", "1.7"]), "{versions:?}");
    w.assert_passed(versions[2].since.since(versions[1].since), TTL * 2);
}

async fn only_the_latest_versions_are_kept(w: &World) {
    for number in 0..=ProgramVersion::MAX_KEPT {
        start(w, &format!("w{number}"), &number.to_string()).await;
    }
    let versions = w.store().fleet().await.unwrap().versions;
    assert_eq!((versions.len(), &*versions[0].name), (ProgramVersion::MAX_KEPT, "1"));
}

on_all_stores! {
    a_live_worker_is_listed_with_what_it_said,
    a_worker_may_report_no_tasks,
    a_heartbeat_is_dated_by_the_stores_clock,
    a_dead_worker_is_not_listed_any_more,
    a_worker_that_sends_heartbeats_stays_listed,
    only_the_first_heartbeat_writes_an_event,
    a_deregistration_removes_the_worker_and_writes_an_event,
    a_deregistration_of_a_stranger_is_no_error,
    leases_stay_after_a_deregistration,
    workers_are_listed_by_start_time,
    a_worker_is_seen_by_every_handle,
    a_version_starts_with_its_first_worker_and_again_after_a_rollback,
    only_the_latest_versions_are_kept,
}
