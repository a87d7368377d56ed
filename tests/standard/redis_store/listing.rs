//! Listings of the sorted set `due`, which also has members that are not tasks.

use dtq::store::{BATCH, MAX_SCAN, Settlement, Transition};
use dtq::types::{OnDeadLetter, Status};
use dtq_tests::{World, claim_request, failure, task};

#[tokio::test]
async fn a_listing_continues_after_more_held_groups_than_one_call_examines() {
    let w = World::redis().await;
    let count = MAX_SCAN + 1;
    let hooks = || (0..count).map(|group| task("hook").ordered(&group.to_string(), OnDeadLetter::Hold).build());
    w.enqueue_new(hooks().chain(hooks()).collect()).await;
    let fail = |delivery| Settlement { delivery, transition: Transition::Failed { failure: failure("no way") } };
    w.store().settle(w.drain(claim_request(BATCH)).await.into_iter().map(fail).collect()).await.unwrap();

    assert_eq!(w.tasks().status(Status::Waiting).list(2 * count).await.unwrap().len(), count);
    assert_eq!(w.tasks().purge_backlog("").await.unwrap().done, count as u64);
}
