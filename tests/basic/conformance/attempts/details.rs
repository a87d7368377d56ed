//! A record has the start and the worker of each attempt.

use std::time::Duration;

use dtq::store::Claim;
use dtq::types::{Delivery, Status};
use dtq_tests::{LEASE, World, claim_request, info, on_all_stores, task, worker};

const DAY: Duration = Duration::from_secs(24 * 3600);

async fn claim_as(w: &World, name: &str) -> Delivery {
    w.claim_with(Claim { worker: worker(name), sweep: true, ..claim_request(1) }).await.deliveries.remove(0)
}

async fn assert_latest(w: &World, delivery: &Delivery, name: &str) {
    let record = w.record(&delivery.lease.task_id).await;
    assert_eq!(record.worker, Some(worker(name)));
    w.assert_same_step(record.started_at.unwrap(), delivery.claimed_at);
}

async fn a_first_attempt_is_described_while_it_runs_and_after_it_succeeded(w: &World) {
    let id = w.enqueue(task("a")).await;
    let queued = w.record(&id).await;
    assert_eq!((queued.started_at, queued.worker), (None, None));

    w.advance(Duration::from_secs(60));
    let delivery = claim_as(w, "web 1").await;
    w.advance(LEASE / 2);
    assert_latest(w, &delivery, "web 1").await;
    w.renew_as("web 1", &[&delivery.lease]).await;
    assert_latest(w, &delivery, "web 1").await;
    w.succeed(&delivery).await;
    assert_latest(w, &delivery, "web 1").await;
}

async fn failed_and_lost_attempts_name_their_own_workers(w: &World) {
    let id = w.enqueue(task("a")).await;
    w.retry(&claim_as(w, "failing").await, Duration::from_secs(60)).await;
    let retrying = w.record(&id).await;
    assert_eq!((retrying.status, retrying.started_at, retrying.worker), (Status::Retrying, None, None));

    w.advance(Duration::from_secs(61));
    claim_as(w, "dying").await;
    w.advance(2 * LEASE);
    let last = claim_as(w, "succeeding").await;
    w.succeed(&last).await;

    assert_latest(w, &last, "succeeding").await;
    let workers: Vec<_> = w.record(&id).await.attempts.into_iter().map(|attempt| attempt.worker).collect();
    assert_eq!(workers, [Some(worker("failing")), Some(worker("dying"))]);
}

async fn a_task_that_is_cancelled_in_its_queue_names_no_worker(w: &World) {
    let delivery = w.running(task("a")).await;
    w.release(&delivery).await;
    w.cancel(&delivery.lease.task_id).await;
    let record = w.record(&delivery.lease.task_id).await;
    assert_eq!((record.started_at, &record.worker, &record.attempts[0].worker), (None, &None, &None));
}

async fn a_record_names_its_worker_long_after_the_worker_is_gone(w: &World) {
    w.enqueue(task("a").retention(7 * DAY)).await;
    let delivery = claim_as(w, "gone").await;
    w.succeed(&delivery).await;
    w.advance(6 * DAY);
    w.heartbeat(info("other"), LEASE).await;
    assert_latest(w, &delivery, "gone").await;
}

on_all_stores! {
    a_first_attempt_is_described_while_it_runs_and_after_it_succeeded,
    failed_and_lost_attempts_name_their_own_workers,
    a_task_that_is_cancelled_in_its_queue_names_no_worker,
    a_record_names_its_worker_long_after_the_worker_is_gone,
}
