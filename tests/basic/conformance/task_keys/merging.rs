//! A call that changes the owner of its unique key also gives it the values that belong to the call.

use std::time::Duration;

use dtq::store::{DeclaredLimits, Transition};
use dtq::types::limits::GroupLimits;
use dtq::types::{Idempotency, Status, UniqueMode};
use dtq_tests::{Reply, TaskBuilder, World, existing, failure, in_progress, on_all_stores, task};

const MINUTE: Duration = Duration::from_secs(60);

fn debounced() -> TaskBuilder {
    task("a").unique_as("u", UniqueMode::debounce_at_most(10 * MINUTE, 60 * MINUTE))
}

pub(crate) fn replacing() -> TaskBuilder {
    task("a").latest("u")
}

async fn a_merged_call_that_is_repeated_creates_no_second_task(w: &World) {
    let call = |key: &str| debounced().key(key).retention(Idempotency::DEFAULT_KEEP);
    let id = w.enqueue(debounced().retention(Duration::ZERO)).await;
    assert_eq!(w.enqueue_again(call("second")).await, existing(&id));
    assert_eq!(w.find_by_key("second").await.as_ref(), Some(&id));
    assert_eq!(w.record(&id).await.idempotency_key, None);

    w.advance(10 * MINUTE);
    let running = w.claim_one().await;
    assert_eq!(w.enqueue_again(call("second")).await, in_progress(&id));
    w.succeed(&running).await;
    w.advance(Idempotency::DEFAULT_KEEP - 20 * MINUTE);
    assert_eq!(w.enqueue_again(call("second")).await, existing(&id));
    w.advance(11 * MINUTE);
    assert!(w.enqueue_again(call("second")).await.is_new());
}

async fn each_debounced_call_restarts_the_time_to_live(w: &World) {
    let id = w.enqueue(debounced().ttl(20 * MINUTE)).await;
    for _ in 0..3 {
        w.advance(5 * MINUTE);
        assert_eq!(w.enqueue_again(debounced().ttl(20 * MINUTE)).await, existing(&id));
    }
    w.advance(9 * MINUTE);
    assert!(w.claim(1).await.is_empty());
    w.advance(MINUTE);
    assert_eq!(w.claim_one().await.lease.task_id, id);
}

async fn a_ready_task_gets_the_time_to_live_of_its_new_arguments_and_keeps_its_place(w: &World) {
    let id = w.enqueue(replacing().ttl(10 * MINUTE)).await;
    w.enqueue(task("b")).await;
    w.advance(8 * MINUTE);
    w.enqueue_again(replacing().ttl(10 * MINUTE)).await;
    w.advance(8 * MINUTE);
    let running = w.claim_one().await;
    assert_eq!(running.lease.task_id, id);
    w.assert_left(running.expires_at.map(|end| end.since(running.claimed_at)), 2 * MINUTE);
}

async fn a_call_never_shortens_the_time_to_live(w: &World) {
    for first in [replacing(), replacing().ttl(10 * MINUTE)] {
        w.enqueue(first).await;
        w.enqueue_again(replacing().ttl(MINUTE)).await;
        w.advance(2 * MINUTE);
        let running = w.claim_one().await;

        let successor = w.enqueue(replacing().ttl(MINUTE)).await;
        w.settle(&running, Transition::Retry { delay: 2 * MINUTE, failure: failure("down") }).await;
        w.advance(2 * MINUTE);
        w.succeed(&w.claim_one().await).await;
        assert_eq!(w.status(&successor).await, Status::Succeeded);
    }
}

async fn a_task_that_would_have_expired_gets_the_due_time_of_the_call(w: &World) {
    w.enqueue(replacing().delay(30 * MINUTE).ttl(10 * MINUTE)).await;
    w.enqueue_again(replacing().delay(20 * MINUTE)).await;
    w.advance(19 * MINUTE);
    assert!(w.claim(1).await.is_empty());
    w.advance(MINUTE);
    w.claim_one().await;
}

async fn new_arguments_bring_their_group(w: &World) {
    let groups = Some(GroupLimits::new(Some(1), None));
    w.declare_limits("a", DeclaredLimits { groups, ..DeclaredLimits::default() }).await;
    w.running(task("a").group("busy")).await;
    let id = w.enqueue(replacing().group("busy")).await;
    assert!(w.claim(10).await.is_empty());

    w.enqueue_again(replacing().group("idle").payload("2")).await;
    let running = w.claim_one().await;
    assert_eq!((&running.lease.task_id, running.payload.as_ref()), (&id, &b"2"[..]));
    w.enqueue(task("a").group("idle")).await;
    assert!(w.claim(10).await.is_empty(), "it counts towards the limit of its new group");
    assert_eq!(w.stats().await.queued, 1);
}

on_all_stores! {
    a_merged_call_that_is_repeated_creates_no_second_task,
    each_debounced_call_restarts_the_time_to_live,
    a_ready_task_gets_the_time_to_live_of_its_new_arguments_and_keeps_its_place,
    a_call_never_shortens_the_time_to_live,
    a_task_that_would_have_expired_gets_the_due_time_of_the_call,
    new_arguments_bring_their_group,
}
