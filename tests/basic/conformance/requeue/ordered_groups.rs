//! The position of a requeued task in its ordered group.

use std::time::Duration;

use dtq::types::OnDeadLetter::{Hold, Release};
use dtq::types::Status;
use dtq_tests::{World, on_all_stores, task};

use crate::groups::ordered_groups::{assert_none_starts, enqueue, only};

async fn a_requeued_task_follows_only_one_that_has_begun(w: &World) {
    let [first, second, third] = enqueue(w, Release).await;
    w.fail(&only(w, &first).await).await;
    w.requeue(&first).await;
    assert_eq!(w.status(&second).await, Status::Waiting);
    w.fail(&only(w, &first).await).await;

    let begun = only(w, &second).await;
    w.requeue(&first).await;
    assert_eq!(w.status(&first).await, Status::Waiting);
    w.succeed(&begun).await;
    let again = only(w, &first).await;
    assert_eq!(w.status(&third).await, Status::Waiting);
    assert_eq!((again.lease.attempt, w.record(&first).await.attempts.len()), (1, 2));
}

async fn a_dead_letter_holds_its_group_and_is_requeued_at_the_front(w: &World) {
    let [first, second] = enqueue(w, Hold).await;
    w.fail(&only(w, &first).await).await;
    let [third] = enqueue(w, Hold).await;
    assert_none_starts(w).await;

    let limits = w.limits().await;
    let [held] = &limits.held_groups[..] else { panic!("{limits:?}") };
    assert_eq!((&*held.task, &*held.group, &held.dead_letter, held.waiting), ("hook", "7", &first, 2));
    assert_eq!((limits.held_group_count, Some(held.since)), (1, w.record(&first).await.finished_at));

    w.requeue(&first).await;
    assert_eq!(w.limits().await.held_group_count, 0);
    for id in [&first, &second, &third] {
        w.succeed(&only(w, id).await).await;
    }
}

async fn a_requeued_task_waits_for_its_turn_beyond_its_former_time_to_live(w: &World) {
    let [first] = enqueue(w, Hold).await;
    let second = w.enqueue(task("hook").ordered("7", Hold).ttl(Duration::from_secs(1))).await;
    w.fail(&only(w, &first).await).await;
    w.advance(Duration::from_secs(2));
    assert_none_starts(w).await;
    assert_eq!(w.status(&second).await, Status::DeadLettered);

    w.requeue(&second).await;
    w.advance(Duration::from_secs(2));
    assert_none_starts(w).await;
    assert_eq!(w.status(&second).await, Status::Waiting);
}

on_all_stores! {
    a_requeued_task_waits_for_its_turn_beyond_its_former_time_to_live,
    a_requeued_task_follows_only_one_that_has_begun,
    a_dead_letter_holds_its_group_and_is_requeued_at_the_front,
}
