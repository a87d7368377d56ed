//! One idle worker claims again when the next task is due. The others follow a little later.

use std::time::Duration;

use dtq::store::{Claim, ClaimReply};
use dtq_tests::{World, claim_request, task, worker};

const MINUTE: Duration = Duration::from_secs(60);
const GRACE: Duration = Duration::from_secs(1);

async fn claims(w: &World, name: &str, max: usize) -> ClaimReply {
    w.claim_with(Claim { worker: worker(name), ..claim_request(max) }).await
}

/// Takes the notification, if there is one.
fn notification(w: &World) -> bool {
    w.server().command::<u32>(&["DEL", "dtq:{default}:wake"]) == 1
}

#[tokio::test]
async fn raw_keys_one_worker_claims_at_the_due_time_and_the_others_after_it() {
    let w = World::redis().await;
    w.enqueue(task("late").delay(MINUTE)).await;
    for _ in 0..2 {
        w.assert_left(claims(&w, "a", 5).await.next_due, MINUTE);
        let other = claims(&w, "b", 5).await.next_due.unwrap();
        w.assert_left(Some(other), MINUTE + GRACE);
        assert!(other > MINUTE - w.slack() + GRACE);
    }
    w.advance(MINUTE);
    assert_eq!(claims(&w, "b", 5).await.deliveries.len(), 1, "a due task goes to any worker that claims");
}

#[tokio::test]
async fn raw_keys_an_earlier_due_time_notifies_another_worker() {
    let w = World::redis().await;
    w.enqueue(task("late").delay(10 * MINUTE)).await;
    claims(&w, "a", 5).await;
    notification(&w);
    w.enqueue(task("soon").delay(MINUTE)).await;
    assert!(notification(&w));
    w.assert_left(claims(&w, "b", 5).await.next_due, MINUTE);
}

#[tokio::test]
async fn raw_keys_a_worker_that_has_no_free_slot_left_notifies_another() {
    let w = World::redis().await;
    w.enqueue(task("late").delay(MINUTE)).await;
    claims(&w, "a", 5).await;
    w.enqueue(task("now")).await;
    notification(&w);
    assert_eq!(claims(&w, "a", 1).await.deliveries.len(), 1);
    assert!(notification(&w));
    w.assert_left(claims(&w, "b", 5).await.next_due, MINUTE);
    // A worker that was not waiting for a due task has nothing to pass on.
    w.enqueue(task("now")).await;
    notification(&w);
    claims(&w, "c", 1).await;
    assert!(!notification(&w));
}
