//! Tasks that start when no other call came for a while.

use std::time::Duration;

use dtq::store::EnqueueOutcome;
use dtq::types::{Status, UniqueMode};
use dtq_tests::{Reply, TaskBuilder, World, claim_request, existing, on_all_stores, task};

const MINUTE: Duration = Duration::from_secs(60);

/// A call that waits 10 min after each call, 60 min after the first at most.
fn call(arguments: impl ToString) -> TaskBuilder {
    task("a").unique_as("k", UniqueMode::debounce_at_most(10 * MINUTE, 60 * MINUTE)).payload(arguments.to_string())
}

async fn the_last_arguments_run_once_after_a_quiet_time(w: &World) {
    let id = w.enqueue(call(0)).await;
    for n in 1..4 {
        w.advance(8 * MINUTE);
        assert!(w.claim(10).await.is_empty());
        assert_eq!(w.enqueue_again(call(n)).await, existing(&id));
    }
    w.assert_left(w.claim_with(claim_request(1)).await.next_due, 10 * MINUTE);
    w.advance(10 * MINUTE);
    let held = w.claim_one().await;
    assert_eq!((&held.lease.task_id, held.payload.as_ref()), (&id, &b"3"[..]));
    w.succeed(&held).await;
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn calls_that_never_end_delay_the_task_up_to_its_maximum(w: &World) {
    let id = w.enqueue(call(0)).await;
    for n in 1..11 {
        w.advance(6 * MINUTE - Duration::from_secs(1));
        assert_eq!(w.enqueue_again(call(n)).await, existing(&id));
    }
    w.advance(MINUTE);
    assert_eq!(w.enqueue_again(call(11)).await, existing(&id), "it is due, and has not started");
    let held = w.claim_one().await;
    assert_eq!((&held.lease.task_id, held.payload.as_ref()), (&id, &b"11"[..]));
}

async fn a_task_that_is_ready_waits_again(w: &World) {
    let id = w.enqueue(call(0)).await;
    w.advance(10 * MINUTE);
    assert!(w.claim_with(claim_request(0)).await.deliveries.is_empty());
    assert_eq!(w.status(&id).await, Status::Queued);
    w.enqueue_again(call(1)).await;
    assert_eq!(w.status(&id).await, Status::Delayed);
    w.advance(10 * MINUTE);
    assert_eq!(w.claim_one().await.payload.as_ref(), b"1");
}

async fn calls_during_an_attempt_create_one_task(w: &World) {
    w.enqueue(call(0)).await;
    w.advance(10 * MINUTE);
    let held = w.claim_one().await;
    let answers: Vec<EnqueueOutcome> = w.enqueue_all((1..11).map(|n| call(n).build()).collect()).await;
    let new = answers.iter().filter(|answer| answer.is_new()).count();
    assert_eq!((new, answers[0].id() == &held.lease.task_id), (1, false));
    w.succeed(&held).await;
    w.advance(10 * MINUTE);
    assert_eq!(w.claim_one().await.payload.as_ref(), b"10");
    assert_eq!(w.stats().await.unfinished(), 1);
}

on_all_stores! {
    the_last_arguments_run_once_after_a_quiet_time,
    calls_that_never_end_delay_the_task_up_to_its_maximum,
    a_task_that_is_ready_waits_again,
    calls_during_an_attempt_create_one_task,
}
