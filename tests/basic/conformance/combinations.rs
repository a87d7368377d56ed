//! Pauses, depth limits and purges together with keys, schedules and manual actions.

use std::time::Duration;

use dtq::store::{
    CancellationQuery, EnqueueOutcome, QueueFull, Refusal, RunOutcome, SCHEDULE_VISIBILITY_TIMEOUT, ScheduleAction,
    ScheduleRun, Transition,
};
use dtq::types::event::EventKind;
use dtq::types::limits::LimitChanges;
use dtq::types::{Actor, Status};
use dtq_tests::{
    DEFAULT, NIGHTLY, Reply, TaskBuilder, World, claim_request, due_run, every, existing, in_progress, on_all_stores,
    queue, task,
};

use crate::limits::parked::unique;

const MINUTE: Duration = Duration::from_secs(60);

async fn a_full_queue_answers_a_known_key(w: &World) {
    let keyed = |key: &str| task("a").key(key);
    w.set_limits(LimitChanges::new().depth(2)).await;
    let done = w.running(keyed("done")).await;
    w.succeed(&done).await;
    let waiting = w.enqueue(keyed("waiting")).await;
    let holder = w.enqueue(unique()).await;
    let answers = w
        .enqueue_all(
            [keyed("done"), keyed("waiting"), unique().payload("\"new\""), keyed("new"), task("a")]
                .map(TaskBuilder::build)
                .to_vec(),
        )
        .await;
    assert_eq!(answers[0], existing(&done.lease.task_id));
    assert_eq!(answers[1], in_progress(&waiting));
    assert_eq!(answers[2], existing(&holder));
    for answer in &answers[3..] {
        assert!(
            matches!(answer, EnqueueOutcome::Refused(Refusal::Full(QueueFull { depth: 2, limit: 2, .. }))),
            "{answer:?}"
        );
    }
    assert_eq!(w.stats().await.unfinished(), 2);
    assert_eq!(w.find_by_key("new").await, None, "what was refused holds no key");
    w.cancel(&waiting).await;
    let new = w.enqueue(keyed("new")).await;
    assert_eq!(w.find_by_key("new").await, Some(new));
}

async fn tasks_with_keys_and_without_share_the_room(w: &World) {
    w.set_limits(LimitChanges::new().depth(3)).await;
    let batch =
        [task("a").key("one"), task("a"), task("a").key("two").delay(MINUTE), task("a").key("three"), task("a")];
    let answers = w.enqueue_all(batch.map(TaskBuilder::build).to_vec()).await;
    let created: Vec<_> = answers.iter().map(Reply::is_new).collect();
    assert_eq!(created, [true, true, true, false, false]);
    for answer in &answers[3..] {
        assert!(
            matches!(answer, EnqueueOutcome::Refused(Refusal::Full(QueueFull { depth: 3, limit: 3, .. }))),
            "{answer:?}"
        );
    }
    for answer in &answers[..3] {
        assert_eq!(w.events_of(answer.id()).await, [EventKind::Queued]);
    }
    assert_eq!(w.events(&[queue(DEFAULT)]).await.len(), 3);
    assert_eq!(w.limits().await.depth, 3);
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

async fn schedules_and_what_they_fire_have_no_depth_limit(w: &World) {
    w.set_limits(LimitChanges::new().depth(1)).await;
    let id = w.planned(every(60, NIGHTLY), MINUTE).await;
    assert_eq!(w.limits().await.depth, 0, "a schedule is no task");
    let first = w.enqueue(task("a")).await;
    assert!(!w.enqueue_again(task("a")).await.is_new());
    w.advance(MINUTE);
    let tick = w.claim_with(claim_request(0)).await.due_schedules.remove(0);
    w.ran(due_run(&tick, 2, MINUTE)).await;
    assert_eq!((w.limits().await.depth, w.schedule(&id).await.expect("it stands").enqueued), (3, 2));
    let held = w.claim(10).await;
    assert_eq!((held.len(), &held[0].lease.task_id), (3, &first));
    // Nor does a requeued task.
    w.enqueue(task("a")).await;
    w.fail(&held[0]).await;
    w.requeue(&first).await;
    assert_eq!(w.limits().await.depth, 2);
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
    assert_eq!(again, existing(&delayed), "an idempotency key is remembered for its time");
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
    a_full_queue_answers_a_known_key,
    tasks_with_keys_and_without_share_the_room,
    a_paused_queue_starts_no_runs,
    schedules_and_what_they_fire_have_no_depth_limit,
    a_purge_leaves_schedules_alone,
    a_purge_frees_keys_and_stops_what_runs,
}
