//! Each call is one statement, with a bounded size.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dtq::PostgresOptions;
use dtq::store::postgres::CallCounts;
use dtq::store::{
    AdvanceRequest, BATCH, BeginOnceRequest, EndOnceRequest, OnceState, Settlement, SignalOutcome, SignalRequest,
    Transition,
};
use dtq::types::{Delivery, Lease, NewTask, WorkflowStep};
use dtq_tests::workflow_requests::{first_advance, json};
use dtq_tests::{TIMEOUT, World, claim_request, failure, task, unknown_id};
use futures_util::future::{join_all, try_join, try_join_all};

use super::KINDS;

/// Returns a store, and a function that returns the number of its statements since the last time.
async fn counted() -> (World, impl Fn() -> usize) {
    let (w, counts) = (World::postgres().await, Arc::<CallCounts>::default());
    let url = w.place() + "&response_timeout=60s";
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

/// Starts workflows, and returns their first writes. With `has_step`, each enqueues a step.
async fn first_writes(w: &World, count: usize, has_step: bool) -> Vec<AdvanceRequest> {
    w.enqueue_many(count, || task("flow").workflow()).await;
    let write = |delivery: Delivery| {
        let step = Some(WorkflowStep::new(delivery.lease.task_id.clone(), 0));
        let step = has_step.then(|| dtq_core::build!(NewTask { step, ..task("step").build() }));
        first_advance(&delivery.lease, Vec::from_iter(step))
    };
    w.claim(count).await.into_iter().map(write).collect()
}

/// Keeps the first four of some calls in flight until all have been made. The others then share a statement.
async fn together<T>(w: &World, calls: impl Future<Output = T>) -> T {
    let blocker = w.schema().unwrap().session();
    blocker.run("BEGIN; LOCK history, once");
    tokio::join!(biased; calls, async { blocker.run("COMMIT") }).0
}

#[tokio::test]
async fn the_simultaneous_writes_of_workflows_share_a_statement() {
    let (w, statements) = counted().await;
    let store = w.store();
    for has_step in [false, true] {
        let mut writes = first_writes(&w, 20, has_step).await;
        writes[7].writes = 1;
        statements();
        let replies = together(&w, try_join_all(writes.into_iter().map(|write| store.advance(write)))).await.unwrap();
        assert_eq!(replies, Vec::from_iter((0..20).map(|index| index != 7)));
        assert_eq!(statements(), 5);
    }
    assert_eq!(w.stats().await.queued, 19);
}

#[tokio::test]
async fn a_write_that_is_locked_or_rejected_affects_no_other_in_its_statement() {
    let (w, _) = counted().await;
    let store = w.store();
    let mut writes = first_writes(&w, 6, false).await;
    let blocker = w.schema().unwrap().session();
    blocker.run(&format!("BEGIN; SELECT FROM tasks WHERE public_id = '{}' FOR UPDATE", writes[4].lease.task_id));
    let last = store.advance(writes.remove(5));
    let others = try_join_all(writes.into_iter().map(|write| store.advance(write)));
    let unlock_after_last = async {
        let reply = last.await;
        blocker.run("COMMIT");
        reply
    };
    assert_eq!(together(&w, try_join(others, unlock_after_last)).await.unwrap(), (vec![true; 5], true));

    writes = first_writes(&w, 6, false).await;
    writes[4].read.position = usize::MAX;
    let replies = together(&w, join_all(writes.into_iter().map(|write| store.advance(write)))).await;
    assert!(matches!(replies[..], [.., Ok(true), Err(_), Ok(true)]), "{replies:?}");
}

#[tokio::test]
async fn simultaneous_signals_and_calls_of_once_share_a_statement() {
    let (w, statements) = counted().await;
    let store = w.store();
    let ids = w.enqueue_many(7, || task("flow").workflow()).await;
    let leases = Vec::from_iter(w.claim(7).await.into_iter().map(|delivery| delivery.lease));
    let keys = || leases.iter().cloned().zip(["a", "b", "c", "d", "e", "f", "e"]);
    let begin = |(lease, key): (Lease, &str)| {
        store.begin_once(BeginOnceRequest { lease, key: key.into(), aliases: Vec::new(), run: 1 })
    };
    let end = |(lease, key): (Lease, &'static str)| {
        store.end_once(EndOnceRequest { lease, key: key.into(), run: 1, done: Some((key.into(), TIMEOUT)) })
    };
    statements();

    let states = together(&w, try_join_all(keys().map(begin))).await.unwrap();
    assert_eq!(states[4..], [OnceState::Begun, OnceState::Begun, OnceState::Busy]);
    assert_eq!(together(&w, try_join_all(keys().map(end))).await.unwrap()[4..], [true, true, false]);
    assert_eq!(statements(), 10);
    let states = together(&w, try_join_all(keys().map(begin))).await.unwrap();
    assert_eq!(states, Vec::from_iter(keys().map(|(_, key)| OnceState::Done(key.into()))));

    statements();
    let signal = |workflow| {
        store.signal(SignalRequest { key: None, workflow, id: "1".into(), name: "go".into(), value: json("1") })
    };
    let outcomes =
        together(&w, try_join_all(ids.into_iter().chain([unknown_id("default")]).map(signal))).await.unwrap();
    assert!(outcomes[..7].iter().all(|outcome| *outcome == SignalOutcome::Stored), "{outcomes:?}");
    assert_eq!((&outcomes[7], statements()), (&SignalOutcome::NotFound, 5));
}
