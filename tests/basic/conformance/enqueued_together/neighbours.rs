//! Tasks that were enqueued together: an operation on one does not affect its neighbours.

use std::time::Duration;

use bytes::Bytes;
use dtq::store::{
    ActionOutcome, BATCH, BeginOnceRequest, EndOnceRequest, OnceState, RenewOutcome, SettleOutcome, Settlement,
    TaskAction, Transition,
};
use dtq::types::event::EventKind;
use dtq::types::{Delivery, Record, Status, TaskId};
use dtq_tests::{
    LEASE, RETENTION, TaskBuilder, World, claim_request, existing, failure, in_progress, on_all_stores, task,
};

const MINUTE: Duration = Duration::from_secs(60);
/// The number of tasks.
pub(super) const ROW: usize = 7;
/// The task in the middle, which the operation affects.
pub(super) const AT: usize = 3;
/// The retentions to test: one that keeps the records, and zero.
pub(super) const RETENTIONS: [Duration; 2] = [RETENTION, Duration::ZERO];

pub(super) fn ids(deliveries: &[Delivery]) -> Vec<TaskId> {
    deliveries.iter().map(|delivery| delivery.lease.task_id.clone()).collect()
}

pub(super) fn neighbours<T: Clone>(row: &[T]) -> Vec<T> {
    [&row[..AT], &row[AT + 1..]].concat()
}

pub(super) async fn records(w: &World, ids: &[TaskId]) -> Vec<Option<Record>> {
    let mut records = Vec::new();
    for id in ids {
        records.push(w.get(id).await);
    }
    records
}

/// Enqueues and claims the tasks.
async fn running(w: &World, like: impl Fn() -> TaskBuilder) -> Vec<Delivery> {
    let queued = w.enqueue_many(ROW, like).await;
    let held = w.claim(ROW).await;
    assert_eq!(ids(&held), queued);
    held
}

/// Settles all of them as succeeded in one batch, every other one with a result.
pub(super) async fn succeed_all(w: &World, held: &[Delivery]) {
    let settlements = held.iter().enumerate().map(|(n, delivery)| Settlement {
        delivery: delivery.clone(),
        transition: Transition::Succeeded { result: (n % 2 == 0).then(|| Bytes::from_static(b"1")) },
    });
    let answers = w.store().settle(settlements.collect()).await.expect("settle");
    assert_eq!(answers, vec![SettleOutcome::Applied(Status::Succeeded); held.len()]);
}

/// Asserts that exactly these tasks are ready, and settles them as succeeded.
pub(super) async fn assert_run_out(w: &World, expected: &[TaskId]) {
    let held = w.drain(claim_request(BATCH)).await;
    assert_eq!(ids(&held), expected);
    succeed_all(w, &held).await;
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn renew_all(w: &World, held: &[Delivery]) {
    let leases: Vec<_> = held.iter().map(|delivery| &delivery.lease).collect();
    assert_eq!(w.renew(&leases).await, vec![RenewOutcome::Renewed; held.len()]);
}

async fn one_is_cancelled_while_it_waits(w: &World) {
    for retention in RETENTIONS {
        let row = w.enqueue_many(ROW, || task("a").retention(retention)).await;
        let others = neighbours(&row);
        let before = records(w, &neighbours(&row)).await;
        assert_eq!(w.cancel(&row[AT]).await, ActionOutcome::Done);
        assert_eq!(records(w, &others).await, before);
        let kept = (!retention.is_zero()).then_some(Status::Cancelled);
        assert_eq!(w.get(&row[AT]).await.map(|record| record.status), kept);
        let again =
            if retention.is_zero() { ActionOutcome::NotFound } else { ActionOutcome::InvalidStatus(Status::Cancelled) };
        assert_eq!(w.cancel(&row[AT]).await, again);
        assert_run_out(w, &others).await;
    }
}

fn transitions() -> [Transition; 7] {
    [
        Transition::Succeeded { result: Some("1".into()) },
        Transition::Succeeded { result: None },
        Transition::Retry { delay: MINUTE / 2, failure: failure("again") },
        Transition::Snooze { delay: MINUTE / 2 },
        Transition::Failed { failure: failure("no") },
        Transition::Cancelled { reason: "moot".into() },
        Transition::Release,
    ]
}

/// Ends one of the tasks in this way, optionally after a cancellation request, and then the others.
async fn one_ends(w: &World, like: &TaskBuilder, asked: bool, transition: Transition) {
    let held = running(w, || like.clone()).await;
    let one = &held[AT];
    let others = neighbours(&held);
    let before = records(w, &ids(&others)).await;
    if asked {
        assert_eq!(w.cancel(&one.lease.task_id).await, ActionOutcome::Requested);
    }
    let obeys = asked && !matches!(transition, Transition::Succeeded { .. });
    let status = if obeys { Status::Cancelled } else { transition.status(one.policy.dead_letter) };
    w.settle_to(one, transition, status).await;
    assert_eq!(records(w, &ids(&others)).await, before);
    assert_eq!(w.renew(&[&one.lease]).await, [RenewOutcome::Lost]);
    if asked {
        renew_all(w, &others).await;
    }
    succeed_all(w, &others).await;
    w.advance(MINUTE);
    let rest = w.drain(claim_request(BATCH)).await;
    let expected = match status {
        Status::Retrying => vec![2],
        Status::Delayed | Status::Queued => vec![1],
        _ => vec![],
    };
    assert_eq!(rest.iter().map(|delivery| delivery.lease.attempt).collect::<Vec<_>>(), expected, "{status}");
    succeed_all(w, &rest).await;
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn one_ends_in_each_way(w: &World) {
    for retention in RETENTIONS {
        for like in [task("a").retention(retention), task("a").retention(retention).no_dead_letter()] {
            for transition in transitions() {
                one_ends(w, &like, false, transition).await;
            }
        }
    }
}

async fn one_is_cancelled_and_ends_in_each_way(w: &World) {
    for retention in RETENTIONS {
        for like in [task("a").retention(retention), task("a").retention(retention).no_dead_letter()] {
            for transition in transitions() {
                one_ends(w, &like, true, transition).await;
            }
        }
    }
}

async fn one_is_renewed_and_reports_progress(w: &World) {
    for retention in RETENTIONS {
        let held = running(w, || task("a").retention(retention)).await;
        let one = &held[AT];
        let before = records(w, &neighbours(&ids(&held))).await;
        renew_all(w, std::slice::from_ref(one)).await;
        w.report_everything(one).await;
        let lease = one.lease.clone();
        let key = retention.as_secs().to_string();
        let request = BeginOnceRequest { lease: lease.clone(), key: key.clone(), aliases: Vec::new(), run: 1 };
        assert_eq!(w.store().begin_once(request).await.unwrap(), OnceState::Begun);
        let done = Some(("1".into(), MINUTE));
        assert!(w.store().end_once(EndOnceRequest { lease, key: key.clone(), run: 1, done }).await.unwrap());
        // Work that another task completed counts for all.
        let request = BeginOnceRequest { lease: held[0].lease.clone(), key, aliases: Vec::new(), run: 2 };
        assert_eq!(w.store().begin_once(request).await.unwrap(), OnceState::Done("1".into()));
        assert_eq!(records(w, &neighbours(&ids(&held))).await, before);
        assert_eq!(w.record(&one.lease.task_id).await.checkpoint.as_deref(), Some(&b"[7]"[..]));
        succeed_all(w, &held).await;
        assert_eq!(w.stats().await.unfinished(), 0);
    }
}

async fn those_that_wait_too_long_expire(w: &World) {
    for retention in RETENTIONS {
        let row = w.enqueue_many(ROW, || task("a").retention(retention).ttl(MINUTE)).await;
        let held = w.claim(AT).await;
        w.advance(MINUTE * 2);
        assert!(w.claim(ROW).await.is_empty());
        let expired = if retention.is_zero() { None } else { Some(Status::Expired) };
        for id in &row[AT..] {
            assert_eq!(w.get(id).await.map(|record| record.status), expired);
            assert_eq!(w.events_of(id).await, [EventKind::Queued, EventKind::Expired]);
        }
        succeed_all(w, &held).await;
        assert_eq!(w.stats().await.unfinished(), 0);
    }
}

async fn one_that_failed_is_requeued(w: &World) {
    for retention in RETENTIONS {
        let row = w.enqueue_many(ROW, || task("a").retention(retention)).await;
        let held = w.claim(AT + 1).await;
        w.fail(&held[AT]).await;
        let before = records(w, &neighbours(&row)).await;
        w.requeue(&row[AT]).await;
        assert_eq!(records(w, &neighbours(&row)).await, before);
        assert_eq!(w.settle(&held[AT], Transition::Release).await, SettleOutcome::Stale);
        succeed_all(w, &held[..AT]).await;
        // It is the last one now.
        assert_run_out(w, &[&row[AT + 1..], &row[AT..=AT]].concat()).await;
    }
}

async fn dead_letters_of_a_row_are_discarded_and_removed(w: &World) {
    let held = running(w, || task("a")).await;
    let row = ids(&held);
    w.fail(&held[AT]).await;
    w.fail(&held[AT + 1]).await;
    let before = records(w, &row[..AT]).await;
    w.act_on(&row[AT], TaskAction::Discard).await;
    w.act_on(&row[AT + 1], TaskAction::Purge).await;
    assert_eq!(records(w, &row[..AT]).await, before);
    assert_eq!((w.status(&row[AT]).await, w.get(&row[AT + 1]).await), (Status::DeadLettered, None));
    assert_eq!(w.dead_letters().await, []);
    succeed_all(w, &[&held[..AT], &held[AT + 2..]].concat()).await;
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn one_has_keys(w: &World) {
    let mut row = vec![task("a").build(); ROW];
    row[AT] = task("a").key("k").unique("u").build();
    let row = w.enqueue_new(row).await;
    let keyed = row[AT].clone();
    assert_eq!(w.find_by_key("k").await.as_ref(), Some(&keyed));
    assert_eq!(w.enqueue_again(task("a").unique("u")).await, existing(&keyed));
    assert_eq!(w.enqueue_again(task("a").key("k")).await, in_progress(&keyed));
    assert_run_out(w, &row).await;
    // Its end released the key.
    let other = w.enqueue(task("a").unique("u")).await;
    assert_run_out(w, &[other]).await;
}

/// A worker dies that has some of the tasks.
async fn a_worker_is_lost(w: &World, attempts: u32) {
    let row = w.enqueue_many(ROW, || task("a").max_attempts(attempts)).await;
    let held = w.claim(AT).await;
    w.advance(LEASE * 2);
    let taken = w.sweep(BATCH).await;
    let actual: Vec<_> =
        taken.iter().map(|delivery| (delivery.lease.task_id.clone(), delivery.lease.attempt)).collect();
    let again = if attempts > 1 { &row[..AT] } else { &[] };
    let expected = again.iter().map(|id| (id.clone(), 2)).chain(row[AT..].iter().map(|id| (id.clone(), 1)));
    assert_eq!(actual, expected.collect::<Vec<_>>());
    // The old leases are rejected in one batch with the new ones.
    let settlements = held
        .iter()
        .chain(&taken)
        .map(|delivery| Settlement { delivery: delivery.clone(), transition: Transition::Succeeded { result: None } });
    let answers = w.store().settle(settlements.collect()).await.unwrap();
    assert_eq!(answers[..AT], [SettleOutcome::Stale; AT]);
    assert_eq!(answers[AT..], vec![SettleOutcome::Applied(Status::Succeeded); taken.len()]);
    let lost = if attempts > 1 { Status::Succeeded } else { Status::DeadLettered };
    for id in &row[..AT] {
        assert_eq!(w.status(id).await, lost);
    }
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn its_worker_is_lost(w: &World) {
    a_worker_is_lost(w, 5).await;
}

async fn its_worker_is_lost_in_the_last_attempt(w: &World) {
    a_worker_is_lost(w, 1).await;
}

on_all_stores! {
    one_is_cancelled_while_it_waits,
    one_ends_in_each_way,
    one_is_cancelled_and_ends_in_each_way,
    one_is_renewed_and_reports_progress,
    those_that_wait_too_long_expire,
    one_that_failed_is_requeued,
    dead_letters_of_a_row_are_discarded_and_removed,
    one_has_keys,
    its_worker_is_lost,
    its_worker_is_lost_in_the_last_attempt,
}
