//! A claim delivers no more plain functions than its worker has threads for.

use dtq::store::{Claim, FunctionLimit};
use dtq::types::TaskId;
use dtq_tests::{World, claim_request, on_both_stores, task};

/// Returns the delivered tasks, and whether others wait for a thread.
async fn claim_with_threads(w: &World, threads: usize) -> (Vec<TaskId>, bool) {
    let names = ["resize", "render"].map(String::from).into();
    let claimed = w.claim_with(Claim { functions: Some(FunctionLimit { names, threads }), ..claim_request(10) }).await;
    assert!(!claimed.more, "nothing else can start on this worker");
    (claimed.deliveries.into_iter().map(|delivery| delivery.lease.task_id).collect(), claimed.needs_threads)
}

async fn functions_beyond_the_threads_keep_their_order_and_block_no_other_task(w: &World) {
    let mut ids = Vec::new();
    for name in ["resize", "render", "mail", "resize", "render", "resize", "mail"] {
        ids.push(w.enqueue(task(name)).await);
    }
    let at = |places: &[usize]| places.iter().map(|&place| ids[place].clone()).collect::<Vec<_>>();
    assert_eq!(claim_with_threads(w, 1).await, (at(&[0, 2, 6]), true));
    assert_eq!(claim_with_threads(w, 0).await, (at(&[]), true));
    assert_eq!(claim_with_threads(w, 2).await, (at(&[1, 3]), true));
    assert_eq!(claim_with_threads(w, 2).await, (at(&[4, 5]), false));
    assert_eq!(claim_with_threads(w, 0).await, (at(&[]), false));
}

on_both_stores!(functions_beyond_the_threads_keep_their_order_and_block_no_other_task);
