//! Claims whose replies were lost, from workers that are still alive.

use std::time::Duration;

use dtq::store::{Claim, SettleOutcome, Transition};
use dtq::types::event::EventKind;
use dtq::types::{Delivery, Lease, Status};
use dtq_tests::{LEASE, World, claim_request, on_all_stores, task, worker};

const SECOND: Duration = Duration::from_secs(1);

/// Claims for worker `w1`, which only knows of these leases.
async fn ask(w: &World, max: usize, owned_leases: &[&Delivery]) -> Vec<Delivery> {
    let owned_leases: Vec<Lease> = owned_leases.iter().map(|one| one.lease.clone()).collect();
    w.claim_with(Claim { owned_leases: Some(owned_leases), ..claim_request(max) }).await.deliveries
}

async fn a_task_of_a_lost_reply_is_redelivered_with_its_attempt(w: &World) {
    let lost = w.running(task("a").payload("{\"x\":1}")).await;
    let again = ask(w, 10, &[]).await.remove(0);
    assert_eq!((&again.lease.task_id, again.lease.attempt, again.reclaimed), (&lost.lease.task_id, 1, false));
    assert_eq!((&again.task, &again.payload, &again.policy), (&lost.task, &lost.payload, &lost.policy));
    assert_eq!((again.priority, again.enqueued_at), (lost.priority, lost.enqueued_at));
    let record = w.record(&again.lease.task_id).await;
    assert_eq!((record.status, record.attempt, record.attempts.len()), (Status::Running, 1, 0));
    assert_eq!(
        w.settle(&again, Transition::Succeeded { result: None }).await,
        SettleOutcome::Applied(Status::Succeeded)
    );
    let events = w.events_of(&again.lease.task_id).await;
    assert_eq!(events, [EventKind::Queued, EventKind::Started, EventKind::Succeeded], "one attempt began");
}

async fn the_only_attempt_is_not_lost(w: &World) {
    w.running(task("a").max_attempts(1)).await;
    let again = ask(w, 1, &[]).await.remove(0);
    assert_eq!(again.lease.attempt, 1);
    w.succeed(&again).await;
}

async fn what_the_worker_owns_is_left_alone(w: &World) {
    let known = w.running(task("a")).await;
    let lost = w.running(task("b").priority(9)).await;
    let given = ask(w, 10, &[&known]).await;
    assert_eq!(given.len(), 1);
    assert_eq!(given[0].lease.task_id, lost.lease.task_id);
    assert!(ask(w, 10, &[&known, &given[0]]).await.is_empty());
    w.succeed(&known).await;
    w.succeed(&given[0]).await;
}

async fn what_others_own_is_left_alone(w: &World) {
    w.enqueue(task("a")).await;
    let others = w.claim_with(Claim { worker: worker("w2"), ..claim_request(1) }).await.deliveries.remove(0);
    assert!(ask(w, 10, &[]).await.is_empty());
    w.succeed(&others).await;
}

async fn other_queues_are_left_alone(w: &World) {
    let elsewhere = w.running(task("a").queue("other")).await;
    assert!(ask(w, 10, &[]).await.is_empty());
    w.succeed(&elsewhere).await;
}

async fn it_comes_before_ready_tasks_and_counts_toward_the_limit(w: &World) {
    w.enqueue_many(5, || task("lost").priority(2)).await;
    w.claim(5).await;
    w.enqueue_many(3, || task("ready").priority(9)).await;
    let owned_leases = Some(Vec::new());
    let first = w.claim_with(Claim { owned_leases: owned_leases.clone(), ..claim_request(4) }).await;
    assert!(first.more);
    assert!(first.deliveries.iter().all(|delivery| delivery.task == "lost"));
    let mine: Vec<_> = first.deliveries.iter().collect();
    let rest = ask(w, 4, &mine).await;
    let names: Vec<_> = rest.iter().map(|delivery| delivery.task.as_str()).collect();
    assert_eq!(names, ["lost", "ready", "ready", "ready"]);
}

async fn the_lease_starts_again(w: &World) {
    w.running(task("a")).await;
    w.advance(LEASE - w.slack() - SECOND);
    let again = ask(w, 1, &[]).await.remove(0);
    w.advance(LEASE - w.slack() - SECOND);
    assert!(w.sweep(1).await.is_empty());
    w.succeed(&again).await;
}

async fn a_run_out_lease_that_was_not_reclaimed_is_still_its_workers(w: &World) {
    w.running(task("a").max_attempts(1)).await;
    w.advance(LEASE * 2);
    let owned_leases = Some(Vec::new());
    let again = w.claim_with(Claim { owned_leases, sweep: true, ..claim_request(1) }).await.deliveries.remove(0);
    assert_eq!(again.lease.attempt, 1);
    w.succeed(&again).await;
}

async fn a_later_attempt_keeps_its_number(w: &World) {
    let first = w.running(task("a")).await;
    w.retry(&first, Duration::ZERO).await;
    let second = w.claim_one().await;
    assert_eq!(second.lease.attempt, 2);
    let again = ask(w, 1, &[]).await.remove(0);
    assert_eq!(again.lease.attempt, 2);
    w.succeed(&again).await;
}

async fn many_come_in_bounded_steps(w: &World) {
    w.enqueue_many(300, || task("a")).await;
    for _ in 0..3 {
        w.claim(100).await;
    }
    let mut mine: Vec<Delivery> = Vec::new();
    for _ in 0..4 {
        let step = ask(w, 500, &mine.iter().collect::<Vec<_>>()).await;
        assert!(step.len() <= dtq::store::BATCH);
        mine.extend(step);
    }
    assert_eq!(mine.len(), 300);
    w.succeed(&mine[299]).await;
}

async fn a_worker_can_release_what_it_has_not_received(w: &World) {
    let known = w.running(task("a")).await;
    let lost = w.running(task("a").max_attempts(1)).await;
    let cancelled = w.running(task("a")).await;
    w.cancel(&cancelled.lease.task_id).await;
    w.enqueue(task("a")).await;
    let others = w.claim_with(Claim { worker: worker("w2"), ..claim_request(1) }).await.deliveries.remove(0);

    let owned_leases = Some(vec![known.lease.clone()]);
    assert!(
        w.claim_with(Claim { owned_leases, releases_unlisted: true, ..claim_request(0) }).await.deliveries.is_empty()
    );
    assert_eq!(w.status(&cancelled.lease.task_id).await, Status::Cancelled);
    let events = w.events_of(&lost.lease.task_id).await;
    assert_eq!(events, [EventKind::Queued, EventKind::Started, EventKind::Released]);

    let again = w.claim_with(Claim { worker: worker("w2"), ..claim_request(10) }).await.deliveries;
    assert_eq!(
        Vec::from_iter(again.iter().map(|one| (&one.lease.task_id, one.lease.attempt))),
        [(&lost.lease.task_id, 1)]
    );
    for delivery in [&known, &others, &again[0]] {
        w.succeed(delivery).await;
    }
}

on_all_stores! {
    a_worker_can_release_what_it_has_not_received,
    a_task_of_a_lost_reply_is_redelivered_with_its_attempt,
    the_only_attempt_is_not_lost,
    what_the_worker_owns_is_left_alone,
    what_others_own_is_left_alone,
    other_queues_are_left_alone,
    it_comes_before_ready_tasks_and_counts_toward_the_limit,
    the_lease_starts_again,
    a_run_out_lease_that_was_not_reclaimed_is_still_its_workers,
    a_later_attempt_keeps_its_number,
    many_come_in_bounded_steps,
}
