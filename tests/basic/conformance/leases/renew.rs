//! Renewing leases.

use std::time::Duration;

use dtq::store::RenewOutcome;
use dtq::types::{Lease, Status};
use dtq_tests::{LEASE, World, on_all_stores, task, unknown_id};

const SECOND: Duration = Duration::from_secs(1);

async fn a_renewed_lease_lasts_a_full_lease_from_now(w: &World) {
    let held = w.running(task("a")).await;
    w.advance(LEASE / 2);
    assert_eq!(w.renew(&[&held.lease]).await, [RenewOutcome::Renewed]);
    w.advance(LEASE - w.slack() - SECOND);
    assert!(w.sweep(1).await.is_empty());
    w.advance(w.slack() + SECOND * 2);
    assert_eq!(w.sweep(1).await.len(), 1);
}

async fn renewing_changes_nothing_else(w: &World) {
    let held = w.running(task("a")).await;
    let before = (w.snapshot(&held.lease.task_id).await, w.events_of(&held.lease.task_id).await);
    w.renew(&[&held.lease]).await;
    assert_eq!((w.snapshot(&held.lease.task_id).await, w.events_of(&held.lease.task_id).await), before);
    w.succeed(&held).await;
}

async fn only_the_owner_can_renew(w: &World) {
    let held = w.running(task("a")).await;
    w.advance(LEASE / 2);
    assert_eq!(w.renew_as("w2", &[&held.lease]).await, [RenewOutcome::Lost]);
    assert_eq!(w.renew(&[&held.lease]).await, [RenewOutcome::Renewed]);
}

async fn another_workers_renewal_does_not_take_the_lease_away(w: &World) {
    let held = w.running(task("a")).await;
    w.advance(LEASE - SECOND);
    w.renew_as("w2", &[&held.lease]).await;
    w.advance(SECOND * 2);
    assert_eq!(w.sweep(1).await.len(), 1, "it was not the owner that renewed");
}

async fn a_finished_task_has_no_lease(w: &World) {
    let held = w.running(task("a")).await;
    w.succeed(&held).await;
    assert_eq!(w.renew(&[&held.lease]).await, [RenewOutcome::Lost]);
    assert_eq!(w.status(&held.lease.task_id).await, Status::Succeeded);
}

async fn a_task_that_waits_again_has_no_lease(w: &World) {
    let retried = w.running(task("a")).await;
    w.retry(&retried, SECOND * 60).await;
    let snoozed = w.running(task("a")).await;
    w.snooze(&snoozed, SECOND * 60).await;
    let released = w.running(task("a")).await;
    w.release(&released).await;
    let answers = w.renew(&[&retried.lease, &snoozed.lease, &released.lease]).await;
    assert_eq!(answers, [RenewOutcome::Lost, RenewOutcome::Lost, RenewOutcome::Lost]);
}

async fn a_lease_that_was_never_granted_is_lost(w: &World) {
    let held = w.running(task("a")).await;
    let forged = Lease { token: "0-1".into(), ..held.lease.clone() };
    let wrong_attempt = Lease { attempt: 2, ..held.lease.clone() };
    let unknown = Lease { task_id: unknown_id("default"), ..held.lease.clone() };
    let nowhere = Lease { task_id: unknown_id("nowhere"), ..held.lease.clone() };
    let odd = Lease { token: "not a token \0\r\n".into(), ..held.lease.clone() };
    for lease in [forged, wrong_attempt, unknown, nowhere, odd] {
        assert_eq!(w.renew(&[&lease]).await, [RenewOutcome::Lost], "{lease:?}");
    }
    assert_eq!(w.renew(&[&held.lease]).await, [RenewOutcome::Renewed]);
}

async fn answers_stand_in_the_order_of_the_leases_across_queues(w: &World) {
    let mut leases = Vec::new();
    for n in 0..12 {
        let held = w.running(task("a").queue(["a", "b", "c"][n % 3])).await;
        if n % 4 == 1 {
            w.succeed(&held).await;
        }
        if n % 4 == 2 {
            w.cancel(&held.lease.task_id).await;
        }
        leases.push(held.lease);
    }
    let expected: Vec<_> = (0..12)
        .map(|n| match n % 4 {
            1 => RenewOutcome::Lost,
            2 => RenewOutcome::CancelRequested("withdrawn".into()),
            _ => RenewOutcome::Renewed,
        })
        .collect();
    assert_eq!(w.renew(&leases.iter().collect::<Vec<_>>()).await, expected);
}

async fn no_leases_get_no_answers(w: &World) {
    assert_eq!(w.renew(&[]).await, []);
}

async fn every_renewal_returns_a_requested_cancellation(w: &World) {
    let held = w.running(task("a")).await;
    assert_eq!(w.renew(&[&held.lease]).await, [RenewOutcome::Renewed]);
    w.cancel(&held.lease.task_id).await;
    for _ in 0..2 {
        assert_eq!(w.renew(&[&held.lease]).await, [RenewOutcome::CancelRequested("withdrawn".into())]);
    }
}

async fn a_task_asked_to_cancel_is_still_owned(w: &World) {
    let held = w.running(task("a")).await;
    w.cancel(&held.lease.task_id).await;
    w.advance(LEASE / 2);
    w.renew(&[&held.lease]).await;
    w.advance(LEASE / 2 + SECOND);
    assert!(w.sweep(1).await.is_empty());
    assert_eq!(w.status(&held.lease.task_id).await, Status::Running);
}

async fn a_reclaimed_lease_can_be_renewed_by_its_new_owner(w: &World) {
    w.running(task("a")).await;
    w.advance(LEASE + SECOND);
    let taken = w.sweep(1).await.remove(0);
    w.advance(LEASE / 2);
    assert_eq!(w.renew_as("w2", &[&taken.lease]).await, [RenewOutcome::Renewed]);
    w.advance(LEASE / 2 + SECOND);
    assert!(w.sweep(1).await.is_empty());
}

on_all_stores! {
    a_renewed_lease_lasts_a_full_lease_from_now,
    renewing_changes_nothing_else,
    only_the_owner_can_renew,
    another_workers_renewal_does_not_take_the_lease_away,
    a_finished_task_has_no_lease,
    a_task_that_waits_again_has_no_lease,
    a_lease_that_was_never_granted_is_lost,
    answers_stand_in_the_order_of_the_leases_across_queues,
    no_leases_get_no_answers,
    every_renewal_returns_a_requested_cancellation,
    a_task_asked_to_cancel_is_still_owned,
    a_reclaimed_lease_can_be_renewed_by_its_new_owner,
}
