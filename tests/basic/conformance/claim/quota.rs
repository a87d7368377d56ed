//! A claim delivers no more tasks with certain names than its quota permits.

use dtq::store::{Claim, Quota};
use dtq::types::TaskId;
use dtq_tests::{World, claim_request, on_all_stores, task};

/// Returns the delivered tasks, and whether others are over the quota.
async fn claim_with_quota(w: &World, max: usize) -> (Vec<TaskId>, bool) {
    let names = ["resize", "render"].map(String::from).into();
    let claimed = w.claim_with(Claim { quota: Some(Quota { names, max }), ..claim_request(10) }).await;
    assert!(!claimed.more, "nothing else can start on this worker");
    (claimed.deliveries.into_iter().map(|delivery| delivery.lease.task_id).collect(), claimed.over_quota)
}

async fn tasks_beyond_the_quota_keep_their_order_and_block_no_other_task(w: &World) {
    let mut ids = Vec::new();
    for name in ["resize", "render", "mail", "resize", "render", "resize", "mail"] {
        ids.push(w.enqueue(task(name)).await);
    }
    let at = |places: &[usize]| places.iter().map(|&place| ids[place].clone()).collect::<Vec<_>>();
    assert_eq!(claim_with_quota(w, 1).await, (at(&[0, 2, 6]), true));
    assert_eq!(claim_with_quota(w, 0).await, (at(&[]), true));
    assert_eq!(claim_with_quota(w, 2).await, (at(&[1, 3]), true));
    assert_eq!(claim_with_quota(w, 2).await, (at(&[4, 5]), false));
    assert_eq!(claim_with_quota(w, 0).await, (at(&[]), false));
}

on_all_stores!(tasks_beyond_the_quota_keep_their_order_and_block_no_other_task);
