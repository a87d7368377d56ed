//! Reclaimed tasks that may have crashed their worker. A claim delivers at most one of them.

use std::time::Duration;

use dtq::store::{ActionOutcome, BATCH, Claim, ClaimReply, DeclaredLimits, Transition};
use dtq::types::limits::{GroupLimits, LimitChanges, Rate};
use dtq::types::{Delivery, Status, TaskId};
use dtq_tests::{LEASE, TaskBuilder, World, claim_request, on_all_stores, task};

const MINUTE: Duration = Duration::from_secs(60);

/// Lets all leases expire, and reclaims their tasks without accepting a suspect.
async fn crash(w: &World) -> ClaimReply {
    w.advance(LEASE + MINUTE);
    w.claim_with(Claim { sweep: true, accepts_suspect: false, ..claim_request(100) }).await
}

/// Enqueues tasks, and lets each lose two attempts.
async fn suspects(w: &World, tasks: impl IntoIterator<Item = TaskBuilder>) -> Vec<TaskId> {
    let ids = w.enqueue_new(tasks.into_iter().map(TaskBuilder::build).collect()).await;
    assert_eq!(w.claim(100).await.len(), ids.len());

    let second = crash(w).await;
    assert_eq!(second.deliveries.len(), ids.len());
    assert!(!second.has_suspects && second.deliveries.iter().all(|delivery| !delivery.suspect));

    let third = crash(w).await;
    assert!(third.deliveries.is_empty() && third.has_suspects && !third.more, "{third:?}");
    ids
}

async fn the_next_suspect(w: &World) -> Delivery {
    let mut deliveries = w.claim(100).await;
    assert!(deliveries.len() == 1 && deliveries[0].suspect && deliveries[0].reclaimed, "{deliveries:?}");
    deliveries.remove(0)
}

async fn declare_groups(w: &World, concurrency: Option<u32>, rate: Option<Rate>) {
    let groups = Some(GroupLimits::new(concurrency, rate));
    w.declare_limits("a", DeclaredLimits { groups, ..DeclaredLimits::default() }).await;
}

async fn tasks_that_lost_two_attempts_start_one_by_one(w: &World) {
    suspects(w, vec![task("a"); 3]).await;
    assert_eq!(w.stats().await.queued, 3);
    assert_eq!(w.tasks().status(Status::Queued).list(10).await.unwrap().len(), 3);

    for left in (0..3).rev() {
        let claimed = w.claim_with(claim_request(100)).await;
        assert_eq!((claimed.deliveries.len(), claimed.has_suspects), (1, left > 0));
        assert_eq!((claimed.deliveries[0].lease.attempt, claimed.deliveries[0].crashes), (3, 2));
        assert_eq!(w.status(&claimed.deliveries[0].lease.task_id).await, Status::Running);
    }
    assert_eq!(w.stats().await.running, 3);
}

async fn a_task_with_one_attempt_left_is_a_suspect_after_one_crash(w: &World) {
    let last = w.running(task("a").max_attempts(2)).await.lease.task_id;
    let other = w.running(task("a")).await.lease.task_id;
    let claimed = crash(w).await;
    assert_eq!((claimed.deliveries.len(), &claimed.deliveries[0].lease.task_id), (1, &other));
    assert_eq!(the_next_suspect(w).await.lease.task_id, last);
}

async fn a_released_suspect_is_still_a_suspect(w: &World) {
    suspects(w, [task("a")]).await;
    w.settle_to(&the_next_suspect(w).await, Transition::Release, Status::Queued).await;
    let claimed = w.claim_with(Claim { accepts_suspect: false, ..claim_request(1) }).await;
    assert!(claimed.deliveries.is_empty() && claimed.has_suspects);
    assert_eq!(the_next_suspect(w).await.lease.attempt, 3);
}

async fn a_suspect_starts_behind_many_large_ones_that_may_not(w: &World) {
    let large = || task("unknown").payload(format!("{:?}", "x".repeat(100_000))).max_attempts(2);
    for task in std::iter::repeat_with(large).take(8).chain([task("a").max_attempts(2)]) {
        w.running(task).await;
    }
    // One claim reclaims only some of the large tasks.
    for _ in 0..2 {
        crash(w).await;
    }

    let claim = Claim { unknown: vec!["unknown".into()], ..claim_request(1) };
    let started = [w.claim_with(claim.clone()).await.deliveries, w.claim_with(claim).await.deliveries].concat();
    assert!(started.iter().map(|delivery| &delivery.task).eq(["a"]));
}

async fn a_suspect_starts_first_and_blocks_no_other_task(w: &World) {
    suspects(w, vec![task("a"); 2]).await;
    let others = w.enqueue_many(2, || task("a").priority(9)).await;
    assert!(w.claim(1).await[0].suspect);
    let claimed = w.claim_with(Claim { accepts_suspect: false, ..claim_request(100) }).await;
    assert!(claimed.deliveries.iter().map(|delivery| &delivery.lease.task_id).eq(&others));
    assert!(claimed.has_suspects && !claimed.more);
}

async fn a_suspect_that_fails_is_retried_like_any_task(w: &World) {
    suspects(w, [task("a")]).await;
    w.retry(&the_next_suspect(w).await, Duration::ZERO).await;
    let retried = w.claim_with(Claim { accepts_suspect: false, ..claim_request(1) }).await.deliveries.remove(0);
    assert_eq!((retried.lease.attempt, retried.suspect), (4, false));
}

async fn a_waiting_suspect_can_be_paused_cancelled_and_requeued(w: &World) {
    let id = suspects(w, [task("a").unique("k")]).await.remove(0);
    w.pause("default").await;
    assert!(w.claim(1).await.is_empty());
    w.resume("default").await;
    assert_eq!(w.cancel(&id).await, ActionOutcome::Done);
    let claimed = w.claim_with(claim_request(1)).await;
    assert!(claimed.deliveries.is_empty() && !claimed.has_suspects);

    w.requeue(&id).await;
    assert!(!w.claim_one().await.suspect);
}

async fn suspects_obey_the_limits_of_their_queue(w: &World) {
    suspects(w, vec![task("a"); 2]).await;
    w.set_limits(LimitChanges::new().concurrency(1)).await;
    let first = the_next_suspect(w).await;
    assert!(w.claim(100).await.is_empty());
    w.succeed(&first).await;
    the_next_suspect(w).await;
}

async fn a_suspect_that_may_not_start_blocks_no_other_suspect(w: &World) {
    let ids = suspects(w, [task("unknown"), task("a"), task("a"), task("b")]).await;
    w.declare_limit("a", Some(1)).await;
    let claim = Claim { unknown: vec!["unknown".into()], ..claim_request(100) };
    let started = w.drain(claim.clone()).await;
    assert!(started.iter().map(|delivery| &delivery.lease.task_id).eq([&ids[1], &ids[3]]));
    w.succeed(&started[0]).await;
    assert_eq!(w.drain(claim).await[0].lease.task_id, ids[2]);
}

async fn suspects_obey_the_concurrency_limit_of_their_group(w: &World) {
    let ids = suspects(w, ["A", "A", "B"].map(|group| task("a").group(group))).await;
    declare_groups(w, Some(1), None).await;
    w.enqueue(task("a").group("A")).await;
    let started = w.drain(claim_request(100)).await;
    assert!(started.iter().map(|delivery| &delivery.lease.task_id).eq([&ids[0], &ids[2]]));
    w.succeed(&started[0]).await;
    assert_eq!(the_next_suspect(w).await.lease.task_id, ids[1]);
}

async fn suspects_use_the_rate_of_their_group(w: &World) {
    suspects(w, vec![task("a").group("A"); 2]).await;
    declare_groups(w, None, Some(Rate::per_minute(1))).await;
    w.enqueue(task("a").group("A")).await;
    for is_suspect in [true, true, false] {
        let started = w.drain(claim_request(100)).await;
        assert_eq!((started.len(), started[0].suspect), (1, is_suspect));
        w.advance(MINUTE);
    }
}

async fn a_claim_says_when_the_rate_permits_the_next_suspect(w: &World) {
    suspects(w, vec![task("a"); 4]).await;
    let rate = Rate::per_minute(1);
    for limits in [LimitChanges::new().rate(rate), LimitChanges::new().no_rate().task_rate("a", rate)] {
        w.set_limits(limits).await;
        the_next_suspect(w).await;
        let claimed = w.claim_with(claim_request(100)).await;
        assert!(claimed.deliveries.is_empty());
        w.assert_left(claimed.next_due, MINUTE);
        w.advance(MINUTE);
    }
}

async fn suspects_wait_for_the_cooldown_of_their_name(w: &World) {
    suspects(w, vec![task("a"); 2]).await;
    w.rate_limit(&the_next_suspect(w).await, MINUTE).await;
    assert!(w.claim(100).await.is_empty());
    w.advance(MINUTE);
    assert_eq!(w.drain(claim_request(100)).await.len(), 2);
}

async fn a_claim_examines_one_batch_of_suspects_and_the_next_one_continues(w: &World) {
    for (name, count) in [("unknown", BATCH), ("a", 1)] {
        w.enqueue_many(count, || task(name).max_attempts(2)).await;
        w.drain(Claim { accepts_suspect: false, ..claim_request(BATCH) }).await;
        crash(w).await;
    }
    let claim = Claim { unknown: vec!["unknown".into()], ..claim_request(1) };
    assert!(w.claim_with(claim.clone()).await.deliveries.is_empty());
    assert_eq!(w.claim_with(claim).await.deliveries[0].task, "a");
    assert_eq!(the_next_suspect(w).await.task, "unknown");
}

async fn the_crashes_of_a_workflow_are_counted_beyond_the_limit_of_tasks(w: &World) {
    let id = w.enqueue(task("a").workflow().max_crashes(2)).await;
    for crashes in 1..=5 {
        w.claim(1).await;
        crash(w).await;
        assert_eq!(w.record(&id).await.crashes, crashes);
    }
}

on_all_stores! {
    the_crashes_of_a_workflow_are_counted_beyond_the_limit_of_tasks,
    a_claim_examines_one_batch_of_suspects_and_the_next_one_continues,
    tasks_that_lost_two_attempts_start_one_by_one,
    a_task_with_one_attempt_left_is_a_suspect_after_one_crash,
    a_released_suspect_is_still_a_suspect,
    a_suspect_starts_behind_many_large_ones_that_may_not,
    a_suspect_starts_first_and_blocks_no_other_task,
    a_suspect_that_fails_is_retried_like_any_task,
    a_waiting_suspect_can_be_paused_cancelled_and_requeued,
    suspects_obey_the_limits_of_their_queue,
    a_suspect_that_may_not_start_blocks_no_other_suspect,
    suspects_obey_the_concurrency_limit_of_their_group,
    suspects_use_the_rate_of_their_group,
    a_claim_says_when_the_rate_permits_the_next_suspect,
    suspects_wait_for_the_cooldown_of_their_name,
}
