//! Every transition of the table happens, and no other one.

use std::time::Duration;

use dtq::store::{ActionOutcome, Claim, RenewOutcome, SettleOutcome, Transition};
use dtq::types::event::EventKind;
use dtq::types::{Delivery, Status, TaskId, UniqueMode};
use dtq_tests::{LEASE, TRANSITIONS, World, claim_request, existing, failure, on_all_stores, task};

use Status::{Cancelled, DeadLettered, Delayed, Expired, Failed, Queued, Retrying, Running, Succeeded, Waiting};

const HOUR: Duration = Duration::from_secs(3600);

/// A task in `from`, with `ttl` if it is to expire.
async fn start(w: &World, from: Status, to: Status) -> (TaskId, Option<Delivery>) {
    let mut new = task("mover").queue(&format!("{from}-{to}")).latest("k");
    if to == Expired {
        new = new.ttl(HOUR / 2);
    }
    if to == Failed {
        new = new.no_dead_letter();
    }
    let brought = w.create_as(from, new).await;
    (brought.id, brought.delivery)
}

/// The transition that leads from `running` to `to`.
fn transition(to: Status) -> Option<Transition> {
    Some(match to {
        Queued => Transition::Release,
        Delayed => Transition::Snooze { delay: HOUR },
        Retrying => Transition::Retry { delay: HOUR, failure: failure("x") },
        Succeeded => Transition::Succeeded { result: None },
        Failed | DeadLettered => Transition::Failed { failure: failure("x") },
        Cancelled => Transition::Cancelled { reason: "x".into() },
        _ => return None,
    })
}

async fn claim_from(w: &World, id: &TaskId, max: usize) -> Vec<Delivery> {
    w.claim_with(Claim { queue: id.queue().clone(), sweep: true, ..claim_request(max) }).await.deliveries
}

/// Causes the transition.
async fn cause(w: &World, id: &TaskId, delivery: Option<&Delivery>, from: Status, to: Status) {
    match (from, to) {
        (Running, Running) => {
            w.advance(LEASE * 2);
            assert_eq!(claim_from(w, id, 1).await[0].lease.attempt, 2);
        }
        (Running, Waiting) => w.suspend(delivery.unwrap(), HOUR).await,
        (Running, _) => {
            let settled = w.settle(delivery.unwrap(), transition(to).unwrap()).await;
            assert_eq!(settled, SettleOutcome::Applied(to));
        }
        (_, Cancelled) => assert_eq!(w.cancel(id).await, ActionOutcome::Done),
        (Queued, Delayed) => {
            let later = task("mover").queue(id.queue().as_str()).unique_as("k", UniqueMode::debounce(HOUR));
            assert_eq!(w.enqueue_again(later).await, existing(id));
        }
        (Queued, Running) => assert_eq!(claim_from(w, id, 1).await.len(), 1),
        (Delayed | Retrying | Waiting, Queued) => {
            // Promoted without being delivered: by a claim that is full with an older task of higher priority.
            let first = task("first").queue(id.queue().as_str()).priority(9);
            w.enqueue(first).await;
            w.advance(HOUR);
            assert_ne!(claim_from(w, id, 1).await[0].lease.task_id, *id);
        }
        (_, Expired) => {
            w.advance(HOUR);
            assert!(claim_from(w, id, 1).await.is_empty());
        }
        other => panic!("no way is known for {other:?}: teach it to this check"),
    }
}

async fn every_allowed_move_happens(w: &World) {
    for &(from, to) in TRANSITIONS {
        let (id, delivery) = start(w, from, to).await;
        cause(w, &id, delivery.as_ref(), from, to).await;
        assert_eq!(w.status(&id).await, to, "from {from}");
    }
}

async fn every_move_keeps_the_counts_right(w: &World) {
    for &(from, to) in TRANSITIONS {
        let (id, delivery) = start(w, from, to).await;
        cause(w, &id, delivery.as_ref(), from, to).await;
        let stats = w.stats_of(id.queue().as_str()).await;
        // The transition itself may need a second, running task.
        let helper = matches!((from, to), (Delayed | Retrying | Waiting, Queued));
        assert_eq!(stats.unfinished(), u64::from(!to.is_terminal()) + u64::from(helper), "{from} to {to}: {stats:?}");
        assert_eq!(stats.of(to), 1, "{from} to {to}: {stats:?}");
    }
}

async fn every_transition_writes_an_event(w: &World) {
    for &(from, to) in TRANSITIONS {
        let (id, delivery) = start(w, from, to).await;
        let before = w.events_of(&id).await.len();
        cause(w, &id, delivery.as_ref(), from, to).await;
        let expected: &[EventKind] = match (from, to) {
            (Running, Running) => &[EventKind::Reclaimed, EventKind::Started],
            (Running, Queued) => &[EventKind::Released],
            (Retrying, Queued) => &[EventKind::Retried],
            (_, Queued) => &[EventKind::Queued],
            (_, Running) => &[EventKind::Started],
            (_, Waiting) => &[EventKind::Suspended],
            (_, Delayed | Retrying) => &[EventKind::RetryScheduled],
            (_, Succeeded) => &[EventKind::Succeeded],
            (_, Failed) => &[EventKind::Failed],
            (_, DeadLettered) => &[EventKind::DeadLettered],
            (_, Cancelled) => &[EventKind::Cancelled],
            (_, Expired) => &[EventKind::Expired],
        };
        assert_eq!(&w.events_of(&id).await[before..], expected, "{from} to {to}");
    }
}

/// A task in `status` and a lease that is not valid: its own latest one, if it ever ran.
async fn with_old_lease(w: &World, status: Status) -> Delivery {
    let new = task("mover").queue(&format!("at-{status}"));
    match status {
        Queued | Delayed => {
            let delivery = w.running(new).await;
            match status {
                Queued => w.release(&delivery).await,
                _ => w.snooze(&delivery, HOUR).await,
            }
            delivery
        }
        Cancelled | Expired => {
            let mut delivery = w.running(task("other").queue("other")).await;
            w.advance(Duration::from_secs(1));
            delivery.lease.task_id = w.create_as(status, new).await.id;
            delivery
        }
        _ => w.create_as(status, new).await.delivery.expect("it ran"),
    }
}

/// Settles with an invalid lease, with every transition except the one that brought it here, and expects no change.
async fn nothing_settles(w: &World, status: Status) {
    let delivery = with_old_lease(w, status).await;
    let before = w.snapshot(&delivery.lease.task_id).await;
    for to in Status::ALL.into_iter().filter(|&to| to != status) {
        let Some(transition) = transition(to) else { continue };
        if [status, to].iter().all(|status| [Failed, DeadLettered].contains(status)) {
            // This transition leads to one of two statuses, depending on the policy.
            continue;
        }
        assert_eq!(w.settle(&delivery, transition).await, SettleOutcome::Stale, "{status} to {to}");
    }
    assert_eq!(w.renew(&[&delivery.lease]).await, [RenewOutcome::Lost], "{status}");
    assert_eq!(w.snapshot(&delivery.lease.task_id).await, before, "{status}");
}

async fn what_does_not_run_cannot_be_settled(w: &World) {
    for status in [Delayed, Queued, Retrying, Waiting] {
        nothing_settles(w, status).await;
    }
}

async fn what_is_finished_cannot_be_settled_otherwise(w: &World) {
    for status in [Succeeded, Failed, DeadLettered, Cancelled, Expired] {
        nothing_settles(w, status).await;
    }
}

async fn what_is_finished_is_never_claimed_or_cancelled(w: &World) {
    for status in [Succeeded, Failed, DeadLettered, Cancelled, Expired] {
        let id = w.create_with_status(status).await.id;
        let before = w.snapshot(&id).await;
        assert!(claim_from(w, &id, 10).await.is_empty(), "{status}");
        assert_eq!(w.cancel(&id).await, ActionOutcome::InvalidStatus(status));
        w.advance(LEASE * 2);
        assert!(claim_from(w, &id, 10).await.is_empty(), "{status}");
        assert_eq!(w.snapshot(&id).await, before, "{status}");
    }
}

async fn time_alone_changes_no_status(w: &World) {
    let mut brought = Vec::new();
    for status in Status::UNFINISHED {
        brought.push((status, w.create_with_status(status).await.id));
    }
    // Promotion, reclaiming and expiry only happen in claims.
    w.advance(HOUR * 24 * 50);
    for (status, id) in brought {
        assert_eq!(w.status(&id).await, status);
    }
}

on_all_stores! {
    every_allowed_move_happens,
    every_move_keeps_the_counts_right,
    every_transition_writes_an_event,
    what_does_not_run_cannot_be_settled,
    what_is_finished_cannot_be_settled_otherwise,
    what_is_finished_is_never_claimed_or_cancelled,
    time_alone_changes_no_status,
}
