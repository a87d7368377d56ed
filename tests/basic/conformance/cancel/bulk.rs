//! Cancelling all matching tasks.

use std::time::Duration;

use dtq::Client;
use dtq::admin::BulkReport;
use dtq::store::{ActionOutcome, AuditQuery, BATCH, RenewOutcome, TaskAction};
use dtq::types::event::EventKind;
use dtq::types::{AuditAction, Status, Timestamp};
use dtq_tests::{DEFAULT, World, applied, on_all_stores, queue, task};

const HOUR: Duration = Duration::from_secs(3600);

fn client(w: &World) -> Client {
    Client::with_store(w.store()).acting_as("ann")
}

/// Four tasks with one name: delayed, queued, running and retrying.
async fn one_of_each(w: &World, name: &str) {
    for n in 0..2 {
        let held = w.running(task(name)).await;
        if n == 0 {
            w.retry(&held, HOUR).await;
        }
    }
    w.enqueue(task(name).delay(HOUR)).await;
    w.enqueue(task(name)).await;
}

async fn everything_unfinished_is_cancelled(w: &World) {
    one_of_each(w, "a").await;
    w.create_as(Status::Delayed, task("b")).await;
    let report = client(w).queue(DEFAULT).tasks().cancel("moot").await.expect("cancel");
    assert_eq!(applied(&report), (4, 1));
    let stats = w.stats().await;
    assert_eq!((stats.unfinished(), stats.running, stats.cancelled), (1, 1, 4));
    let again = client(w).queue(DEFAULT).tasks().cancel("moot").await.expect("cancel");
    assert_eq!(applied(&again), (0, 0));
}

async fn only_what_matches_is(w: &World) {
    one_of_each(w, "a").await;
    let queued = w.create_as(Status::Queued, task("b")).await.id;
    let tasks = client(w).queue(DEFAULT).tasks();
    let report = tasks.clone().task("b").cancel("x").await.expect("cancel");
    assert_eq!((report.done, w.status(&queued).await), (1, Status::Cancelled));
    let report = tasks.clone().status(Status::Delayed).status(Status::Retrying).cancel("x").await.expect("cancel");
    assert_eq!(applied(&report), (2, 0));
    let report = tasks.clone().status(Status::Running).cancel("x").await.expect("cancel");
    assert_eq!(applied(&report), (0, 1));
    assert!(tasks.clone().status(Status::Succeeded).cancel("x").await.is_err(), "finished tasks cannot be cancelled");
    let report = tasks.clone().enqueued_before(HOUR).cancel("x").await.expect("cancel");
    assert_eq!(report, BulkReport::default());
    w.advance(HOUR / 2);
    let young = w.enqueue(task("a")).await;
    let report = tasks.enqueued_before(HOUR / 4).status(Status::Queued).cancel("x").await.expect("cancel");
    assert_eq!(applied(&report), (1, 0));
    assert_eq!(w.status(&young).await, Status::Queued);
}

async fn each_is_cancelled_as_by_its_id(w: &World) {
    let held = w.running(task("a")).await;
    let waiting = w.enqueue(task("a")).await;
    client(w).queue(DEFAULT).tasks().cancel("moot\nnow").await.expect("cancel");
    let record = w.record(&waiting).await;
    assert_eq!(record.last_failure().expect("the reason").message, "moot\nnow");
    assert_eq!(w.events_of(&waiting).await, [EventKind::Queued, EventKind::Cancelled]);
    assert_eq!(w.renew(&[&held.lease]).await, [RenewOutcome::CancelRequested("moot\nnow".into())]);
    assert!(w.claim(9).await.is_empty());
}

async fn many_are_cancelled_in_bounded_steps(w: &World) {
    let ids = w.enqueue_many(700, || task("a").priority(3)).await;
    // Due at the same time, so that the time does not order them.
    let at = Timestamp::from_millis(w.now().as_millis() + 3_600_000);
    w.enqueue_many(600, || task("b").at(at)).await;
    let report = client(w).queue(DEFAULT).tasks().cancel("moot").await.expect("cancel");
    assert_eq!(applied(&report), (1300, 0));
    assert_eq!(w.status(&ids[699]).await, Status::Cancelled);
    assert_eq!(w.stats().await.unfinished(), 0);
    let entries = w.store().audit(AuditQuery { queue: queue(DEFAULT), before: None, limit: 100 }).await.expect("audit");
    assert_eq!(entries.iter().map(|entry| entry.tasks).sum::<u64>(), 1300);
    for entry in &entries {
        assert!(entry.tasks <= BATCH as u64 && entry.action == AuditAction::Cancel);
        assert_eq!(entry.target, "status:waiting,retrying,delayed,queued,running");
    }
}

async fn a_task_that_moved_on_is_left_alone(w: &World) {
    let held = w.running(task("a")).await;
    let id = held.lease.task_id.clone();
    let only = |status| TaskAction::Cancel { statuses: vec![status], force: false };
    for status in [Status::Queued, Status::Delayed, Status::Retrying] {
        assert_eq!(w.act_on(&id, only(status)).await, ActionOutcome::InvalidStatus(Status::Running));
    }
    assert!(!w.record(&id).await.cancel_requested);
    assert_eq!(w.act_on(&id, only(Status::Running)).await, ActionOutcome::Requested);
    w.succeed(&held).await;
    assert_eq!(w.act_on(&id, only(Status::Running)).await, ActionOutcome::InvalidStatus(Status::Succeeded));
}

on_all_stores! {
    everything_unfinished_is_cancelled,
    only_what_matches_is,
    each_is_cancelled_as_by_its_id,
    many_are_cancelled_in_bounded_steps,
    a_task_that_moved_on_is_left_alone,
}
