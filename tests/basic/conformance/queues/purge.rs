//! Cancelling all waiting tasks of a queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dtq::store::{CancellationQuery, RenewOutcome, ScheduleAction, Transition};
use dtq::types::event::EventKind;
use dtq::types::limits::LimitChanges;
use dtq::types::{AuditAction, ErrorKind, QueueStats, Status, TaskId};
use dtq_tests::{
    DEFAULT, NIGHTLY, RETENTION, World, applied, claim_request, due_run, every, on_all_stores, promptly, queue, task,
    with,
};

const MINUTE: Duration = Duration::from_secs(60);

/// A ready task, a delayed one, a retrying one and a running one.
async fn some_of_each(w: &World) -> [TaskId; 4] {
    let retrying = w.running(task("a")).await;
    w.retry(&retrying, MINUTE).await;
    let running = w.running(task("a")).await;
    let delayed = w.enqueue(task("a").delay(MINUTE)).await;
    let ready = w.enqueue(task("a")).await;
    [ready, delayed, retrying.lease.task_id, running.lease.task_id]
}

async fn waiting_tasks_are_cancelled_and_running_ones_continue(w: &World) {
    let ids = some_of_each(w).await;
    assert_eq!((w.tasks().backlog().count().await.unwrap(), w.tasks().count().await.unwrap()), (3, 4));
    assert_eq!(w.cancel_backlog().await, 3);
    for id in &ids[..3] {
        let record = w.record(id).await;
        assert_eq!(record.status, Status::Cancelled);
        let last = record.last_failure().expect("the reason is kept");
        assert_eq!((last.kind, last.message.as_str()), (ErrorKind::Cancelled, "not needed"));
        assert_eq!(w.events_of(id).await.last(), Some(&EventKind::Cancelled));
    }
    assert_eq!(w.status(&ids[3]).await, Status::Running);
    let stats = w.stats().await;
    assert_eq!(stats, with!(QueueStats::default(), running = 1, cancelled = 3, retries = 1));
    w.advance(MINUTE * 2);
    assert!(w.claim(10).await.is_empty());
    w.advance(RETENTION * 2);
    assert!(w.get(&ids[0]).await.is_none());
}

async fn the_first_reason_stands(w: &World) {
    let held = w.running(task("a")).await;
    let asked = w.running(task("a")).await;
    w.cancel(&asked.lease.task_id).await;
    let report = w.tasks().status(Status::Running).cancel("not needed").await.unwrap();
    assert_eq!(applied(&report), (0, 1));
    assert_eq!(w.renew(&[&held.lease]).await, [RenewOutcome::CancelRequested("not needed".into())]);
    assert_eq!(w.renew(&[&asked.lease]).await, [RenewOutcome::CancelRequested("withdrawn".into())]);
}

async fn it_ends_while_more_is_enqueued(w: &World) {
    let ids = w.enqueue_many(1500, || task("a")).await;
    let stop = Arc::new(AtomicBool::new(false));
    let producers = [w.store(), w.second_store().await].map(|store| {
        let stop = Arc::clone(&stop);
        tokio::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                let began = tokio::time::Instant::now();
                store.enqueue((0..16).map(|_| task("a").build()).collect()).await.expect("enqueue");
                // Each pass of the purge reads the new tasks, too. Without a pause, they can grow faster than it reads.
                // On a busy machine, the pause must be longer.
                tokio::time::sleep(Duration::from_millis(5) + 2 * began.elapsed()).await;
            }
        })
    });
    // The purge recognizes new tasks by their time.
    let tick = async {
        loop {
            tokio::time::sleep(Duration::from_millis(10)).await;
            w.advance(Duration::from_millis(1));
        }
    };
    let dropped = tokio::select! {
        dropped = promptly("the purge", w.cancel_backlog()) => dropped,
        never = tick => never,
    };
    stop.store(true, Ordering::Relaxed);
    for producer in producers {
        producer.await.expect("it stops");
    }
    assert!(dropped >= 1500, "{dropped}");
    for id in [&ids[0], &ids[700], &ids[1499]] {
        assert_eq!(w.status(id).await, Status::Cancelled);
    }
}

async fn a_skipped_task_is_purged_too(w: &World) {
    w.set_limits(LimitChanges::new().task_concurrency("a", 1)).await;
    w.enqueue_many(5, || task("a")).await;
    let held = w.claim(10).await;
    assert_eq!((held.len(), w.limits().await.tasks[0].throttled), (1, 4));
    assert_eq!(w.cancel_backlog().await, 4);
    assert_eq!(w.limits().await.tasks[0].throttled, 0);
    w.succeed(&held[0]).await;
    assert!(w.claim(10).await.is_empty());
    let next = w.running(task("a")).await;
    w.succeed(&next).await;
}

async fn a_paused_queue_can_be_purged(w: &World) {
    w.enqueue_many(3, || task("a")).await;
    w.pause(DEFAULT).await;
    assert_eq!(w.cancel_backlog().await, 3);
    w.resume(DEFAULT).await;
    assert!(w.claim(3).await.is_empty());
}

async fn nothing_kept_leaves_nothing(w: &World) {
    assert_eq!(w.cancel_backlog().await, 0, "of a queue that there never was");
    let id = w.enqueue(task("a").retention(Duration::ZERO)).await;
    assert_eq!(w.cancel_backlog().await, 1);
    assert!(w.get(&id).await.is_none());
    assert!(w.drain(claim_request(5)).await.is_empty());
}

async fn a_purge_deletes_the_records_and_frees_the_keys(w: &World) {
    let succeeded = w.create_as(Status::Succeeded, task("a")).await.id;
    let [ready, delayed, retrying, running] = some_of_each(w).await;
    let keyed = w.enqueue(task("a").key("k")).await;
    assert_eq!(applied(&w.tasks().purge_backlog("a mistake").await.unwrap()), (4, 0));
    for id in [&ready, &delayed, &retrying, &keyed] {
        assert_eq!((w.get(id).await, w.events_of(id).await.pop()), (None, Some(EventKind::Cancelled)));
    }
    assert_eq!((w.status(&succeeded).await, w.status(&running).await), (Status::Succeeded, Status::Running));
    w.enqueue(task("a").key("k")).await;

    let audit = w.client().queue(DEFAULT).audit(None, 1).await.unwrap().remove(0);
    assert_eq!((audit.action, audit.actor.reason.as_str()), (AuditAction::PurgeBacklog, "a mistake"));
}

async fn a_purge_leaves_schedules_alone(w: &World) {
    let ids = [w.planned(every(60, NIGHTLY), MINUTE).await, w.planned(every(60, "default:other"), MINUTE * 3).await];
    w.enqueue_many(300, || task("a").delay(MINUTE * 2)).await;
    assert_eq!(w.cancel_backlog().await, 300);
    for id in &ids {
        let schedule = w.schedule(id).await.expect("it stands");
        assert_eq!((schedule.enqueued, schedule.paused), (0, false));
    }
    w.advance(MINUTE);
    let tick = w.due_schedule().await;
    w.ran(due_run(&tick, 1, MINUTE * 60)).await;
    assert_eq!(w.ready().await.len(), 1);
    w.schedule_action(&ids[1], ScheduleAction::Pause).await;
}

async fn a_purge_frees_keys_and_stops_what_runs(w: &World) {
    let both = || task("a").key("i").unique("u");
    let delayed = w.enqueue(both().delay(MINUTE)).await;
    assert_eq!(w.cancel_backlog().await, 1);
    let again = w.enqueue_again(both()).await;
    assert_eq!(again.key_owner(), Some((&delayed, false)), "an idempotency key is remembered for its time");
    let fresh = || task("a").latest("u");
    let ready = w.enqueue(fresh()).await;
    w.enqueue_again(fresh().payload("\"new\"")).await;
    assert_eq!(w.cancel_backlog().await, 1);
    assert_eq!((w.status(&ready).await, w.record(&ready).await.payload), (Status::Cancelled, "\"new\"".into()));
    let running = w.running(fresh().payload("\"old\"")).await;
    w.tasks().cancel("not needed").await.expect("cancel");
    let cancellations = CancellationQuery { queues: vec![queue(DEFAULT)], after: None, wait: Duration::ZERO };
    let reply = w.store().cancellations(cancellations).await.expect("cancellations");
    assert!(reply.tasks.contains(&running.lease.task_id), "its worker learns of it at once: {reply:?}");
    let next = w.enqueue(fresh()).await;
    assert_eq!(w.status(&next).await, Status::Waiting);
    w.settle_to(&running, Transition::Release, Status::Cancelled).await;
    assert_eq!(w.status(&next).await, Status::Queued);
}

on_all_stores! {
    a_purge_deletes_the_records_and_frees_the_keys,
    waiting_tasks_are_cancelled_and_running_ones_continue,
    the_first_reason_stands,
    it_ends_while_more_is_enqueued,
    a_skipped_task_is_purged_too,
    a_paused_queue_can_be_purged,
    nothing_kept_leaves_nothing,
    a_purge_leaves_schedules_alone,
    a_purge_frees_keys_and_stops_what_runs,
}
