//! Each call is one statement, with a bounded size.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dtq::PostgresOptions;
use dtq::store::postgres::CallCounts;
use dtq::store::{BATCH, Settlement, Transition};
use dtq::types::{NewTask, WorkflowStep};
use dtq_tests::workflow_requests::first_advance;
use dtq_tests::{World, claim_request, failure, task};

use super::KINDS;

/// Returns a store, and a function that returns the number of its statements since the last time.
async fn counted() -> (World, impl Fn() -> usize) {
    let (w, counts) = (World::postgres().await, Arc::<CallCounts>::default());
    let url = w.place();
    (w.through(&url, PostgresOptions::default().count_calls(Arc::clone(&counts))), move || {
        counts.total.swap(0, Ordering::Relaxed)
    })
}

async fn run_batch(w: &World, transition: Transition) {
    let deliveries = w.claim(BATCH).await;
    assert_eq!(deliveries.len(), BATCH);
    let settlements = deliveries.into_iter().map(|delivery| Settlement { delivery, transition: transition.clone() });
    w.store().settle(settlements.collect()).await.unwrap();
}

#[tokio::test]
async fn a_batch_of_any_kind_takes_one_statement_for_each_transition() {
    let (w, statements) = counted().await;
    for (name, kind) in KINDS {
        w.enqueue_all((0..BATCH).map(|n| kind(n).build()).collect()).await;
        run_batch(&w, Transition::Retry { delay: Default::default(), failure: failure("no") }).await;
        run_batch(&w, Transition::Succeeded { result: None }).await;
        assert_eq!(statements(), 5, "{name}");
    }

    let id = w.enqueue(task("flow").workflow().queue("other")).await;
    let steps = (0..).map(|number| {
        dtq_core::build!(NewTask { step: Some(WorkflowStep::new(id.clone(), number)), ..task("a").build() })
    });
    w.store().advance(first_advance(&w.claim_one_of("other").await.lease, steps.take(BATCH).collect())).await.unwrap();
    run_batch(&w, Transition::Succeeded { result: None }).await;
    assert_eq!(statements(), 5, "steps");
}

#[tokio::test]
async fn large_payloads_are_sent_and_claimed_a_few_at_a_time() {
    let (w, statements) = counted().await;
    w.enqueue_all(vec![task("a").payload(vec![b'1'; 1 << 20]).build(); 6]).await;
    assert_eq!(statements(), 6);
    for (count, more) in [(4, true), (2, false)] {
        let claimed = w.claim_with(claim_request(BATCH)).await;
        let sizes: Vec<_> = claimed.deliveries.iter().map(|delivery| delivery.payload.len()).collect();
        assert_eq!((sizes, claimed.more), (vec![1 << 20; count], more));
    }
}
