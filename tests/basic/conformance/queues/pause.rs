//! Pausing and resuming queues.

use std::time::{Duration, Instant};

use dtq::store::{
    Claim, ClaimKind, RenewOutcome, RunOutcome, SCHEDULE_VISIBILITY_TIMEOUT, ScheduleRun, Transition, WaitRequest,
};
use dtq::types::event::EventKind;
use dtq::types::{Actor, AuditAction, Status};
use dtq_tests::{
    DEFAULT, LEASE, NIGHTLY, World, claim_request, due_run, every, failure, on_all_stores, promptly, queue, task,
};

const MINUTE: Duration = Duration::from_secs(60);

const SECOND: Duration = Duration::from_secs(1);

/// The audit log of the default queue, oldest first: action, reason and number of tasks.
async fn audit_entries(w: &World) -> Vec<(AuditAction, String, u64)> {
    let query = dtq::store::AuditQuery { queue: queue(DEFAULT), before: None, limit: 100 };
    let entries = w.store().audit(query).await.expect("audit");
    entries.into_iter().rev().map(|entry| (entry.action, entry.actor.reason, entry.tasks)).collect()
}

async fn a_paused_queue_delivers_nothing_and_reports_the_pause(w: &World) {
    w.enqueue_many(3, || task("a")).await;
    assert!(w.pause(DEFAULT).await);
    let claimed = w.claim_with(Claim { sweep: true, ..claim_request(10) }).await;
    assert!(claimed.paused && claimed.deliveries.is_empty());
    assert!(!claimed.more && claimed.next_due.is_none(), "a worker must not claim again at once");
    assert_eq!(w.stats().await.queued, 3);
    assert!(w.resume(DEFAULT).await);
    let claimed = w.claim_with(claim_request(10)).await;
    assert!(!claimed.paused);
    assert_eq!(claimed.deliveries.len(), 3);
}

async fn enqueuing_continues_and_order_is_kept(w: &World) {
    w.enqueue(task("first")).await;
    w.pause(DEFAULT).await;
    w.enqueue(task("second")).await;
    w.enqueue(task("urgent").priority(9)).await;
    assert!(w.claim(10).await.is_empty());
    w.resume(DEFAULT).await;
    let names: Vec<_> = w.claim(10).await.into_iter().map(|delivery| delivery.task).collect();
    assert_eq!(names, ["urgent", "first", "second"]);
}

async fn what_runs_finishes(w: &World) {
    w.enqueue_many(5, || task("a")).await;
    let held = w.claim(5).await;
    w.pause(DEFAULT).await;
    assert_eq!(w.renew(&[&held[0].lease]).await, [RenewOutcome::Renewed]);
    w.succeed(&held[0]).await;
    w.fail(&held[1]).await;
    w.retry(&held[2], SECOND).await;
    w.snooze(&held[3], SECOND).await;
    w.release(&held[4]).await;
    let stats = w.stats().await;
    assert_eq!((stats.delayed, stats.queued, stats.running, stats.retrying), (1, 1, 0, 1));
    w.advance(SECOND * 5);
    assert!(w.claim(10).await.is_empty());
    w.resume(DEFAULT).await;
    assert_eq!(w.drain(claim_request(10)).await.len(), 3);
}

async fn what_comes_due_waits_for_the_resume(w: &World) {
    let id = w.enqueue(task("a").delay(SECOND)).await;
    w.pause(DEFAULT).await;
    w.advance(SECOND * 60);
    assert!(w.claim(1).await.is_empty());
    assert_eq!(w.status(&id).await, Status::Delayed);
    w.resume(DEFAULT).await;
    assert_eq!(w.claim_one().await.lease.task_id, id);
}

async fn a_lost_task_is_reclaimed_after_the_resume(w: &World) {
    let lost = w.running(task("a")).await;
    w.pause(DEFAULT).await;
    w.advance(LEASE * 2);
    assert!(w.sweep(10).await.is_empty());
    assert_eq!(w.status(&lost.lease.task_id).await, Status::Running);
    w.resume(DEFAULT).await;
    let taken = w.sweep(10).await;
    assert_eq!((taken.len(), taken[0].lease.attempt), (1, 2));
    w.succeed(&taken[0]).await;
}

async fn a_task_of_a_lost_reply_is_redelivered_even_then(w: &World) {
    w.running(task("a").max_attempts(1)).await;
    w.pause(DEFAULT).await;
    let claimed = w.claim_with(Claim { owned_leases: Some(Vec::new()), ..claim_request(10) }).await;
    assert!(claimed.paused);
    let [lost] = &claimed.deliveries[..] else { panic!("{claimed:?}") };
    assert_eq!(lost.lease.attempt, 1);
    w.succeed(lost).await;
}

async fn a_resume_wakes_who_waits(w: &World) {
    let second = w.second_store().await;
    w.enqueue(task("a")).await;
    w.pause(DEFAULT).await;
    assert!(w.claim(1).await.is_empty());
    let waiting = tokio::spawn(async move {
        second
            .wait(WaitRequest {
                kind: ClaimKind::Tasks,
                queues: vec![queue(DEFAULT)],
                timeout: Duration::from_secs(600),
                unknown: Vec::new(),
            })
            .await
            .expect("wait");
    });
    w.resume(DEFAULT).await;
    promptly("the waiting call ends", waiting).await.expect("the waiting task");
    w.claim_one().await;
}

async fn waiting_for_a_paused_queue_is_as_calm_as_for_an_empty_one(w: &World) {
    w.enqueue(task("a")).await;
    w.enqueue(task("later").delay(SECOND)).await;
    w.advance(SECOND * 5);
    w.pause(DEFAULT).await;
    assert!(w.claim(1).await.is_empty());
    w.enqueue(task("b")).await;
    let began = Instant::now();
    let timeout = Duration::from_millis(300);
    w.store()
        .wait(WaitRequest { kind: ClaimKind::Tasks, queues: vec![queue(DEFAULT)], timeout, unknown: Vec::new() })
        .await
        .expect("wait");
    assert!(began.elapsed() >= timeout, "woken after {:?}", began.elapsed());
}

async fn a_pause_has_its_actor_time_and_reason(w: &World) {
    assert_eq!(w.limits().await.paused, None);
    let before = w.now();
    assert!(w.pause(DEFAULT).await);
    let pause = w.limits().await.paused.expect("it is paused");
    assert_eq!((pause.actor.name.as_str(), pause.actor.reason.as_str()), ("tests", "pause"));
    w.assert_passed(pause.since.since(before), Duration::ZERO);
    assert!(!w.pause(DEFAULT).await, "the first one stands");
    assert_eq!(w.limits().await.paused, Some(pause));
    assert!(w.resume(DEFAULT).await);
    assert!(!w.resume(DEFAULT).await);
    assert_eq!(w.limits().await.paused, None);
    let expected = [(AuditAction::Pause, "pause".to_owned(), 0), (AuditAction::Resume, "resume".to_owned(), 0)];
    assert_eq!(audit_entries(w).await, expected);
}

async fn a_queue_that_is_not_there_yet_can_be_paused(w: &World) {
    assert!(w.pause("new").await);
    assert_eq!(w.store().queues().await.expect("queues"), [queue("new")]);
    let id = w.enqueue(task("a").queue("new")).await;
    let claim = Claim { queue: queue("new"), ..claim_request(1) };
    assert!(w.claim_with(claim.clone()).await.paused);
    w.resume("new").await;
    assert_eq!(w.claim_with(claim).await.deliveries[0].lease.task_id, id);
}

async fn other_queues_continue(w: &World) {
    w.pause("other").await;
    let held = w.running(task("a")).await;
    w.succeed(&held).await;
    assert_eq!(w.store().limits(&queue("never")).await.expect("limits"), Default::default());
}

async fn a_pause_writes_no_task_events(w: &World) {
    let held = w.running(task("a")).await;
    let before = w.snapshot(&held.lease.task_id).await;
    w.pause(DEFAULT).await;
    w.claim(1).await;
    w.resume(DEFAULT).await;
    assert_eq!(w.snapshot(&held.lease.task_id).await, before);
    assert_eq!(w.events_of(&held.lease.task_id).await, [EventKind::Queued, EventKind::Started]);
    w.settle_to(&held, Transition::Failed { failure: failure("x") }, Status::DeadLettered).await;
}

async fn a_paused_queue_starts_no_runs(w: &World) {
    let id = w.planned(every(60, NIGHTLY), MINUTE).await;
    w.pause(DEFAULT).await;
    w.advance(MINUTE * 2);
    assert!(w.nothing_is_due().await);
    w.resume(DEFAULT).await;
    // A run that was computed before a pause does not start during the pause.
    let tick = w.due_schedule().await;
    w.pause(DEFAULT).await;
    assert_eq!(w.run_schedule(due_run(&tick, 1, MINUTE)).await, RunOutcome::Stale);
    assert_eq!((w.stats().await.queued, w.schedule(&id).await.expect("it stands").enqueued), (0, 0));
    // A run requested by hand creates a task, which waits for the resume.
    let now = w.schedule(&id).await.expect("it stands");
    let asked = ScheduleRun {
        requested_by: Some(Actor::new("ann", "at once")),
        next: now.next_run_at,
        ..due_run(&tick, 1, MINUTE)
    };
    w.ran(asked).await;
    assert!(w.claim(10).await.is_empty());
    w.advance(SCHEDULE_VISIBILITY_TIMEOUT);
    w.resume(DEFAULT).await;
    let claimed = w.claim_with(claim_request(10)).await;
    assert_eq!((claimed.deliveries.len(), claimed.due_schedules.len()), (1, 1), "the run is late, and not lost");
    w.ran(due_run(&claimed.due_schedules[0], 1, MINUTE)).await;
}

on_all_stores! {
    a_paused_queue_delivers_nothing_and_reports_the_pause,
    enqueuing_continues_and_order_is_kept,
    what_runs_finishes,
    what_comes_due_waits_for_the_resume,
    a_lost_task_is_reclaimed_after_the_resume,
    a_task_of_a_lost_reply_is_redelivered_even_then,
    a_resume_wakes_who_waits,
    waiting_for_a_paused_queue_is_as_calm_as_for_an_empty_one,
    a_pause_has_its_actor_time_and_reason,
    a_queue_that_is_not_there_yet_can_be_paused,
    other_queues_continue,
    a_pause_writes_no_task_events,
    a_paused_queue_starts_no_runs,
}
