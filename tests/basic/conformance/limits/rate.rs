//! How often tasks of a name may start, across all workers.

use std::time::Duration;

use dtq::store::{Claim, DeclaredLimits, Transition};
use dtq::types::limits::{GroupLimits, Limit, LimitChanges, Rate};
use dtq::types::{ErrorKind, Failure, Status};
use dtq_tests::{DEFAULT, LEASE, TaskBuilder, World, claim_request, on_all_stores, task};

const MINUTE: Duration = Duration::from_secs(60);

fn at_most(rate: Rate) -> LimitChanges {
    LimitChanges::new().task_rate("a", rate)
}

/// The number of tasks that start now. They succeed at once.
async fn started(w: &World) -> usize {
    let held = w.drain(claim_request(100)).await;
    for delivery in &held {
        w.succeed(delivery).await;
    }
    held.len()
}

async fn starts_are_spread_evenly(w: &World) {
    w.set_limits(at_most(Rate::per_hour(6))).await;
    w.enqueue_many(4, || task("a")).await;
    w.enqueue_many(2, || task("b")).await;
    let claimed = w.claim_with(claim_request(10)).await;
    assert_eq!(claimed.deliveries.len(), 3, "one of them, and all others");
    assert!(!claimed.more, "a worker must not claim again at once");
    for delivery in &claimed.deliveries {
        w.succeed(delivery).await;
    }
    let next = claimed.next_due.unwrap();
    assert!(next > 9 * MINUTE && next <= 11 * MINUTE, "{next:?}");
    for _ in 0..3 {
        w.advance(8 * MINUTE);
        assert_eq!(started(w).await, 0);
        w.advance(3 * MINUTE);
        assert_eq!(started(w).await, 1);
    }
    w.advance(60 * MINUTE);
    assert_eq!((started(w).await, w.stats().await.queued), (0, 0));
}

async fn after_a_quiet_time_only_a_burst_starts_at_once(w: &World) {
    w.set_limits(at_most(Rate::per_hour(1).burst(3))).await;
    w.advance(1000 * MINUTE);
    w.enqueue_many(10, || task("a")).await;
    assert_eq!(started(w).await, 3);
    w.advance(61 * MINUTE);
    assert_eq!(started(w).await, 1);
    w.advance(121 * MINUTE);
    assert_eq!(started(w).await, 2);
}

async fn the_starts_of_all_groups_in_a_claim_count(w: &World) {
    w.set_limits(at_most(Rate::per_hour(1).burst(3))).await;
    w.enqueue_new((0..10).map(|group| task("a").group(group.to_string()).build()).collect()).await;
    assert_eq!(w.claim(10).await.len(), 3);
    assert_eq!(started(w).await, 0);
}

async fn waiting_tasks_keep_their_order_and_can_be_cancelled(w: &World) {
    w.set_limits(at_most(Rate::per_hour(1))).await;
    let ids = w.enqueue_many(4, || task("a")).await;
    let first = w.claim(10).await.remove(0);
    assert_eq!(first.lease.task_id, ids[0]);
    // Another attempt is a start, too.
    w.retry(&first, Duration::ZERO).await;
    assert!(w.claim(10).await.is_empty());
    let limits = w.limits().await.tasks.remove(0);
    assert_eq!((limits.rate(), limits.throttled), (Limit::AtMost(Rate::per_hour(1)), 4));
    w.cancel(&ids[1]).await;
    w.advance(61 * MINUTE);
    let next = w.claim_one().await;
    assert_eq!(next.lease.task_id, ids[2]);
    w.succeed(&next).await;
    assert_eq!(w.cancel_backlog().await, 2);
    w.advance(61 * MINUTE);
    assert!(w.claim(10).await.is_empty());
}

async fn it_applies_beside_a_concurrency_limit(w: &World) {
    w.set_limits(at_most(Rate::per_hour(1)).task_concurrency("a", 1)).await;
    w.enqueue_many(3, || task("a")).await;
    let held = w.claim(10).await.remove(0);
    w.succeed(&held).await;
    assert!(w.claim(10).await.is_empty(), "its time has not come");
    w.advance(61 * MINUTE);
    let held = w.claim(10).await.remove(0);
    w.renew(&[&held.lease]).await;
    assert!(w.claim(10).await.is_empty(), "the other one runs");
    w.succeed(&held).await;
    w.advance(61 * MINUTE);
    assert_eq!(started(w).await, 1);
}

async fn a_rate_set_by_hand_goes_before_a_declared_one(w: &World) {
    let declared = DeclaredLimits { rate: Some(Rate::per_hour(1)), ..DeclaredLimits::default() };
    w.declare_limits("a", declared).await;
    w.enqueue_many(8, || task("a")).await;
    assert_eq!(started(w).await, 1);
    w.set_limits(at_most(Rate::per_minute(1).burst(3))).await;
    w.advance(10 * MINUTE);
    assert_eq!(started(w).await, 3);
    w.set_limits(LimitChanges::new().task_rate_as_declared("a")).await;
    w.advance(30 * MINUTE);
    assert_eq!(started(w).await, 1);
    assert_eq!(started(w).await, 0);
    w.set_limits(LimitChanges::new().no_task_rate("a")).await;
    let rest = w.drain(claim_request(10)).await;
    assert_eq!(rest.len(), 3);
    w.settle_to(&rest[0], Transition::Succeeded { result: None }, Status::Succeeded).await;
    w.set_limits(LimitChanges::new().task_rate_as_declared("a")).await;
    w.declare_limits("a", DeclaredLimits::default()).await;
    assert_eq!(w.limits().await.tasks, []);
}

async fn a_cooldown_stops_all_tasks_of_its_name(w: &World) {
    let ids = w.enqueue_many(3, || task("a")).await;
    let held = w.claim(2).await;
    w.rate_limit(&held[0], 20 * MINUTE).await;
    // The later end counts.
    w.rate_limit(&held[1], 10 * MINUTE).await;
    w.enqueue(task("b")).await;
    let claimed = w.claim_with(claim_request(10)).await;
    let names: Vec<_> = claimed.deliveries.iter().map(|delivery| delivery.task.as_str()).collect();
    assert_eq!((names, claimed.more), (vec!["b"], false));
    w.succeed(&claimed.deliveries[0]).await;
    w.advance(11 * MINUTE);
    assert!(w.claim(10).await.is_empty());
    let limits = w.limits().await.tasks.remove(0);
    assert_eq!((limits.task.as_str(), limits.rate_limited_until.is_some(), limits.throttled), ("a", true, 3));
    w.advance(10 * MINUTE);
    let rest = w.claim(10).await;
    let (order, attempts): (Vec<_>, Vec<_>) =
        rest.iter().map(|delivery| (delivery.lease.task_id.clone(), delivery.lease.attempt)).unzip();
    assert_eq!((order, attempts), (ids.clone(), vec![1, 1, 1]), "refused calls are repeated first");
    let attempts = w.record(&ids[0]).await.attempts;
    assert_eq!((attempts.len(), attempts[0].number, attempts[0].failure.kind), (1, 1, ErrorKind::RateLimited));
    for delivery in &rest {
        w.succeed(delivery).await;
    }
    assert_eq!((w.claim(10).await.len(), w.limits().await.tasks), (0, vec![]));
}

async fn a_resume_ends_a_cooldown(w: &World) {
    w.set_limits(at_most(Rate::per_hour(1).burst(5)).task_concurrency("a", 1)).await;
    let ids = w.enqueue_many(2, || task("a")).await;
    w.rate_limit(&w.claim_one().await, 60 * MINUTE).await;
    assert!(w.claim(10).await.is_empty());
    w.set_limits(LimitChanges::new().depth(100)).await;
    assert!(w.claim(10).await.is_empty(), "another limit releases nothing");
    assert!(w.resume(DEFAULT).await);
    assert!(!w.resume(DEFAULT).await);
    assert_eq!(w.claim_one().await.lease.task_id, ids[0]);
}

async fn a_refused_call_whose_task_is_cancelled_starts_no_cooldown(w: &World) {
    let held = w.running(task("a")).await;
    w.cancel(&held.lease.task_id).await;
    let failure = Failure::new(ErrorKind::RateLimited, "429");
    w.settle_to(&held, Transition::RateLimited { delay: MINUTE, failure }, Status::Cancelled).await;
    w.enqueue(task("a")).await;
    w.succeed(&w.claim_one().await).await;
}

async fn other_changes_do_not_restart_a_rate(w: &World) {
    w.set_limits(at_most(Rate::per_hour(1))).await;
    w.enqueue_many(5, || task("a")).await;
    assert_eq!(started(w).await, 1);
    w.set_limits(LimitChanges::new().task_concurrency("a", 5).concurrency(10)).await;
    w.declare_limit("a", Some(7)).await;
    // Workers of two versions declare their rates in turn. The one that was set by hand applies.
    for n in 0..4 {
        w.declare_limits("a", DeclaredLimits { rate: Some(Rate::per_hour(n % 2 + 2)), ..DeclaredLimits::default() })
            .await;
        assert_eq!(started(w).await, 0);
    }
    w.set_limits(at_most(Rate::per_hour(12))).await;
    w.advance(6 * MINUTE);
    assert_eq!(started(w).await, 1, "a faster rate applies at once");
}

async fn tasks_that_run_when_a_limit_is_set_are_no_starts(w: &World) {
    w.set_limits(at_most(Rate::per_hour(1))).await;
    w.enqueue(task("a")).await;
    let held = w.claim_with(Claim { lease: MINUTE * 600, ..claim_request(1) }).await;
    assert_eq!(held.deliveries.len(), 1);
    w.advance(61 * MINUTE);
    w.set_limits(LimitChanges::new().concurrency(10)).await;
    w.enqueue(task("a")).await;
    assert_eq!(started(w).await, 1);
}

async fn a_reclaimed_task_is_another_start(w: &World) {
    w.set_limits(at_most(Rate::per_hour(1))).await;
    let lost = w.running(task("a")).await;
    w.advance(LEASE * 2);
    assert!(w.sweep(10).await.is_empty(), "its time has not come");
    w.enqueue(task("a")).await;
    w.advance(60 * MINUTE);
    let again = w.claim_one().await;
    assert_eq!((&again.lease.task_id, again.lease.attempt), (&lost.lease.task_id, 2));
    w.advance(61 * MINUTE);
    assert_eq!(w.sweep(10).await.len(), 1, "it was reclaimed once more");
    assert_eq!(started(w).await, 0, "that was a start");
}

async fn a_cooldown_that_ended_leaves_nothing(w: &World) {
    let brief = || task("a").retention(Duration::ZERO);
    for is_resumed in [false, true] {
        let held = w.running(brief()).await;
        w.rate_limit(&held, 60 * MINUTE).await;
        w.enqueue(brief()).await;
        assert_eq!(started(w).await, 0);
        if is_resumed {
            assert!(w.resume(DEFAULT).await);
        } else {
            w.advance(61 * MINUTE);
        }
        assert!(w.limits().await.tasks.iter().all(|limit| limit.rate_limited_until.is_none()));
        assert!(!w.resume(DEFAULT).await);
        assert_eq!(started(w).await, 2);
        assert_eq!((w.claim_with(claim_request(10)).await.next_due, w.limits().await.tasks), (None, vec![]));
    }
}

async fn a_queue_can_have_a_rate(w: &World) {
    let rate = Rate::per_hour(6).burst(2);
    w.set_limits(LimitChanges::new().rate(rate)).await;
    w.enqueue_many(3, || task("a")).await;
    w.enqueue_many(3, || task("b")).await;
    let claimed = w.claim_with(claim_request(10)).await;
    assert_eq!((claimed.deliveries.len(), claimed.more), (2, false));
    let next = claimed.next_due.unwrap();
    assert!(next > 9 * MINUTE && next <= 11 * MINUTE, "{next:?}");
    for delivery in &claimed.deliveries {
        w.succeed(delivery).await;
    }
    assert_eq!(started(w).await, 0);
    for _ in 0..2 {
        w.advance(11 * MINUTE);
        assert_eq!(started(w).await, 1);
    }
    // It applies beside the limits of names.
    w.set_limits(at_most(Rate::per_hour(1)).task_concurrency("b", 0)).await;
    w.advance(30 * MINUTE);
    assert_eq!(started(w).await, 0, "the only name left that may start has a rate of its own");
    assert_eq!(w.limits().await.rate, Some(rate));
    w.set_limits(LimitChanges::new().no_rate().no_task_concurrency("b").no_task_rate("a")).await;
    assert_eq!(
        (started(w).await, w.claim_with(claim_request(10)).await.next_due, w.limits().await.rate),
        (2, None, None)
    );
}

async fn a_rate_is_reached(w: &World) {
    w.set_limits(at_most(Rate::per_second(5))).await;
    take_12_seconds(w, || task("a")).await;
}

async fn the_rate_of_a_group_is_reached(w: &World) {
    let groups = Some(GroupLimits::new(None, Some(Rate::per_second(5))));
    w.declare_limits("a", DeclaredLimits { groups, ..DeclaredLimits::default() }).await;
    take_12_seconds(w, || task("a").group("customer")).await;
}

/// Starts 60 tasks at 5 a second, as soon as each may start.
async fn take_12_seconds(w: &World, task: impl Fn() -> TaskBuilder) {
    w.enqueue_many(60, task).await;
    let mut done = 0;
    let mut waits = Vec::new();
    while done < 60 {
        let claimed = w.claim_with(claim_request(10)).await;
        done += claimed.deliveries.len();
        for delivery in &claimed.deliveries {
            w.succeed(delivery).await;
        }
        if let Some(due) = claimed.next_due {
            w.advance(due);
            waits.push(due);
        }
    }
    assert!(waits.iter().sum::<Duration>() <= Duration::from_secs(12), "{waits:?}");
}

async fn the_largest_burst_is_possible(w: &World) {
    w.set_limits(at_most(Rate::per_day(1).burst(u32::MAX))).await;
    w.enqueue_many(5, || task("a")).await;
    assert_eq!(started(w).await, 5);
}

async fn a_reclaimed_task_waits_for_the_rate_of_the_queue(w: &World) {
    w.set_limits(LimitChanges::new().rate(Rate::per_hour(1))).await;
    w.running(task("a")).await;
    w.advance(LEASE * 2);
    assert_eq!(w.sweep(10).await.len(), 0);
}

async fn a_cooldown_stops_the_tasks_that_share_the_rate_of_a_queue(w: &World) {
    w.set_limits(LimitChanges::new().rate(Rate::per_second(100).burst(100))).await;
    for is_resumed in [false, true] {
        w.rate_limit(&w.running(task("a")).await, MINUTE).await;
        w.enqueue(task("b")).await;
        w.advance(MINUTE / 2);
        assert_eq!(started(w).await, 0);
        if is_resumed {
            assert!(w.resume(DEFAULT).await);
        } else {
            w.advance(MINUTE / 2);
        }
        assert_eq!(started(w).await, 2);
    }

    w.set_limits(at_most(Rate::per_second(100))).await;
    w.rate_limit(&w.running(task("a")).await, MINUTE).await;
    w.enqueue(task("b")).await;
    assert_eq!(started(w).await, 1, "`a` has a rate of its own");
}

on_all_stores! {
    a_cooldown_stops_the_tasks_that_share_the_rate_of_a_queue,
    the_rate_of_a_group_is_reached,
    a_reclaimed_task_waits_for_the_rate_of_the_queue,
    a_queue_can_have_a_rate,
    a_rate_is_reached,
    other_changes_do_not_restart_a_rate,
    tasks_that_run_when_a_limit_is_set_are_no_starts,
    a_reclaimed_task_is_another_start,
    a_cooldown_that_ended_leaves_nothing,
    the_largest_burst_is_possible,
    a_cooldown_stops_all_tasks_of_its_name,
    a_resume_ends_a_cooldown,
    a_refused_call_whose_task_is_cancelled_starts_no_cooldown,
    starts_are_spread_evenly,
    after_a_quiet_time_only_a_burst_starts_at_once,
    the_starts_of_all_groups_in_a_claim_count,
    waiting_tasks_keep_their_order_and_can_be_cancelled,
    it_applies_beside_a_concurrency_limit,
    a_rate_set_by_hand_goes_before_a_declared_one,
}
