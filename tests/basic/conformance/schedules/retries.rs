//! The retries of a run neither block later runs nor pile up behind them.

use std::time::Duration;

use dtq::store::{RunOutcome, SettleOutcome, Transition};
use dtq::types::limits::LimitChanges;
use dtq::types::schedule::{MissedRunPolicy, OverlapPolicy};
use dtq::types::{Delivery, ErrorKind, Failure, Status, Timestamp};
use dtq_tests::{DEFAULT, NIGHTLY, World, due_run, every, on_all_stores, queue};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

async fn start_next_run(w: &World) -> Delivery {
    w.advance(MINUTE);
    w.ran(due_run(&w.due_schedule().await, 1, MINUTE)).await;
    w.claim_one().await
}

async fn failing_since(w: &World) -> Option<Timestamp> {
    w.store().queue_status(&queue(DEFAULT)).await.unwrap().failing_since
}

async fn assert_superseded(w: &World, run: &Delivery, by: &Delivery) {
    let record = w.record(&run.lease.task_id).await;
    assert_eq!((record.status, record.attempts.len()), (Status::Cancelled, 2));
    assert_eq!(record.attempts[1].failure.kind, ErrorKind::Superseded);
    assert_eq!(record.superseded_by().as_ref(), Some(&by.lease.task_id));
}

async fn a_due_run_supersedes_a_retrying_one(w: &World) {
    let mut spec = every(60, NIGHTLY);
    (spec.overlap, spec.policy.max_attempts) = (OverlapPolicy::Skip, Some(3));
    w.planned(spec, MINUTE).await;
    let first = start_next_run(w).await;
    w.retry(&first, HOUR).await;
    let since = failing_since(w).await.unwrap();

    let second = start_next_run(w).await;
    assert_superseded(w, &first, &second).await;
    assert_eq!((second.lease.attempt, second.policy.max_attempts), (2, Some(3)));
    assert_eq!(failing_since(w).await, Some(since));

    w.succeed(&second).await;
    assert_eq!((failing_since(w).await, w.stats().await.unfinished()), (None, 0));
    assert_eq!(start_next_run(w).await.lease.attempt, 1);
}

async fn a_run_that_fails_after_a_later_one_began_is_not_retried(w: &World) {
    w.planned(every(60, NIGHTLY), MINUTE).await;
    let (first, second) = (start_next_run(w).await, start_next_run(w).await);
    for _ in 0..2 {
        let retry = Transition::Retry { delay: HOUR, failure: Failure::new(ErrorKind::Error, "down") };
        assert_eq!(w.settle(&first, retry).await, SettleOutcome::Applied(Status::Cancelled));
    }
    assert_superseded(w, &first, &second).await;
    assert!(failing_since(w).await.is_some());
    w.succeed(&second).await;
    assert_eq!(failing_since(w).await, None);
}

async fn every_run_is_retried_if_every_run_counts(w: &World) {
    let mut spec = every(60, NIGHTLY);
    spec.missed = MissedRunPolicy::All;
    w.planned(spec, MINUTE).await;
    let (first, second) = (start_next_run(w).await, start_next_run(w).await);
    w.retry(&first, HOUR).await;
    w.retry(&second, HOUR).await;
    assert_eq!(start_next_run(w).await.lease.attempt, 1);
    assert_eq!(w.stats().await.retrying, 2);
}

async fn a_requeued_run_keeps_its_retries(w: &World) {
    w.planned(every(60, NIGHTLY), MINUTE).await;
    let first = start_next_run(w).await;
    w.fail(&first).await;
    w.succeed(&start_next_run(w).await).await;
    w.requeue(&first.lease.task_id).await;
    w.retry(&w.claim_one().await, HOUR).await;
    assert_eq!(w.status(&first.lease.task_id).await, Status::Retrying);
}

async fn runs_do_not_pile_up_behind_a_rate_limited_one(w: &World) {
    w.planned(every(60, NIGHTLY), MINUTE).await;
    w.rate_limit(&start_next_run(w).await, HOUR).await;
    w.advance(MINUTE);
    let outcome = w.try_run_schedule(due_run(&w.due_schedule().await, 1, MINUTE)).await.unwrap();
    assert_eq!((outcome, w.stats().await.queued), (RunOutcome::Skipped, 1));
}

async fn runs_do_not_pile_up_behind_a_concurrency_limit(w: &World) {
    let spec = every(60, NIGHTLY);
    w.set_limits(LimitChanges::new().task_concurrency(&spec.task, 1)).await;
    w.planned(spec, MINUTE).await;
    start_next_run(w).await;
    for _ in 0..3 {
        w.advance(MINUTE);
        w.try_run_schedule(due_run(&w.due_schedule().await, 1, MINUTE)).await.unwrap();
        assert_eq!(w.stats().await.queued, 1);
    }
}

on_all_stores! {
    runs_do_not_pile_up_behind_a_concurrency_limit,
    runs_do_not_pile_up_behind_a_rate_limited_one,
    a_due_run_supersedes_a_retrying_one,
    a_run_that_fails_after_a_later_one_began_is_not_retried,
    every_run_is_retried_if_every_run_counts,
    a_requeued_run_keeps_its_retries,
}
