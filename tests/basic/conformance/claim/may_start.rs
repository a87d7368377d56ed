//! The check before the start of a task that waited after its claim.

use std::time::Duration;

use dtq::store::{BATCH, DeclaredLimits};
use dtq::types::Delivery;
use dtq::types::limits::{GroupLimits, LimitChanges, Rate};
use dtq_tests::{DEFAULT, LEASE, World, on_all_stores, task};

const MINUTE: Duration = Duration::from_secs(60);

async fn may_start(w: &World, deliveries: &[&Delivery]) -> Vec<bool> {
    w.store().may_start(deliveries.iter().copied().cloned().collect()).await.unwrap()
}

async fn a_task_may_not_start_if_it_is_cancelled_expired_or_settled(w: &World) {
    let intact = w.running(task("a").ttl(2 * MINUTE)).await;
    let cancelled = w.running(task("a")).await;
    let expired = w.running(task("a").ttl(MINUTE)).await;
    let released = w.running(task("a")).await;
    w.cancel(&cancelled.lease.task_id).await;
    w.release(&released).await;
    let again = w.claim_one().await;
    w.advance(MINUTE);
    assert_eq!(
        may_start(w, &[&intact, &cancelled, &expired, &released, &again]).await,
        [true, false, false, false, true]
    );
}

async fn a_reclaimed_task_may_start_after_its_time_to_live(w: &World) {
    let lost = w.running(task("a").ttl(MINUTE)).await;
    w.advance(LEASE + MINUTE);
    let reclaimed = w.sweep(1).await.pop().unwrap();
    assert_eq!(may_start(w, &[&lost, &reclaimed]).await, [false, true]);
}

async fn a_pause_stops_all_tasks(w: &World) {
    w.enqueue_many(BATCH + 1, || task("a")).await;
    let claimed = [w.claim(BATCH).await, w.claim(1).await].concat();
    let claimed: Vec<_> = claimed.iter().collect();
    w.pause(DEFAULT).await;
    assert_eq!(may_start(w, &claimed).await, [false; BATCH + 1]);
    w.resume(DEFAULT).await;
    assert_eq!(may_start(w, &claimed).await, [true; BATCH + 1]);
}

async fn a_cooldown_stops_its_name_or_its_group_until_it_ends(w: &World) {
    w.declare_limits("grouped", DeclaredLimits { groups: Some(GroupLimits::default()), ..Default::default() }).await;
    let of_name = w.running(task("a")).await;
    let other_name = w.running(task("b")).await;
    let of_group = w.running(task("grouped").group("1")).await;
    let other_group = w.running(task("grouped").group("2")).await;
    let refused = [w.running(task("a")).await, w.running(task("grouped").group("1")).await];
    for delivery in &refused {
        w.rate_limit(delivery, MINUTE).await;
    }
    let claimed = [&of_name, &other_name, &of_group, &other_group];
    assert_eq!(may_start(w, &claimed).await, [false, true, false, true]);
    w.advance(MINUTE);
    assert_eq!(may_start(w, &claimed).await, [true; 4]);
}

async fn a_limit_of_zero_stops_tasks_and_other_limits_have_counted_them(w: &World) {
    w.set_limits(LimitChanges::new().task_concurrency("a", 1).task_rate("a", Rate::per_hour(1))).await;
    let counted = w.running(task("a")).await;
    let stopped = w.running(task("b")).await;
    w.set_limits(LimitChanges::new().task_concurrency("b", 0)).await;
    assert_eq!(may_start(w, &[&counted, &stopped]).await, [true, false]);
}

on_all_stores! {
    a_task_may_not_start_if_it_is_cancelled_expired_or_settled,
    a_reclaimed_task_may_start_after_its_time_to_live,
    a_pause_stops_all_tasks,
    a_cooldown_stops_its_name_or_its_group_until_it_ends,
    a_limit_of_zero_stops_tasks_and_other_limits_have_counted_them,
}
