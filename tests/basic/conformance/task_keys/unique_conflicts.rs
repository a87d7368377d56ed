//! Calls whose unique key is owned by another task.

use std::time::Duration;

use dtq::store::{Claim, Transition};
use dtq::types::event::EventKind;
use dtq::types::{Status, TaskId, UniqueMode};
use dtq_tests::{LEASE, Reply, TaskBuilder, World, claim_request, existing, on_all_stores, task, with, worker};

const MINUTE: Duration = Duration::from_secs(60);

fn latest() -> TaskBuilder {
    task("a").latest("k")
}

fn debounced() -> TaskBuilder {
    task("a").unique_as("k", UniqueMode::debounce(60 * MINUTE))
}

async fn a_skipped_submission_changes_nothing(w: &World) {
    for status in [Status::Delayed, Status::Queued, Status::Running, Status::Retrying] {
        let brought = w.create_as(status, task("a").unique("k")).await;
        let before = w.snapshot(&brought.id).await;
        let again = w.enqueue_again(task("a").unique("k").payload("other").delay(MINUTE).priority(9)).await;
        assert_eq!(again, existing(&brought.id).with_other_arguments(), "{status}");
        assert_eq!(w.snapshot(&brought.id).await, before, "{status}");
        match brought.delivery.filter(|_| status == Status::Running) {
            Some(delivery) => w.succeed(&delivery).await,
            None => drop(w.cancel(&brought.id).await),
        }
    }
}

/// Replaces the arguments of a task in this status, and returns its id.
async fn replaced(w: &World, status: Status) -> TaskId {
    let old = latest().payload("\"old\"").priority(3).max_attempts(9);
    let id = w.create_as(status, old).await.id;
    let before = w.record(&id).await;
    let events = w.events_of(&id).await;
    let again = w.enqueue_again(latest().payload("\"new\"").priority(1).max_attempts(2).delay(MINUTE * 600)).await;
    assert_eq!(again, existing(&id), "{status}");
    let after = w.record(&id).await;
    assert_eq!(after.payload.as_ref(), b"\"new\"", "{status}");
    assert_eq!(with!(after, payload = before.payload.clone()), before, "{status}");
    assert_eq!(w.events_of(&id).await, events, "{status}");
    id
}

async fn newest_arguments_run(w: &World) {
    for status in [Status::Delayed, Status::Queued, Status::Retrying] {
        let id = replaced(w, status).await;
        w.advance(MINUTE * 60);
        let held = w.claim_one().await;
        assert_eq!((&held.lease.task_id, held.payload.as_ref()), (&id, &b"\"new\""[..]), "{status}");
        assert_eq!(w.record(&id).await.payload.as_ref(), b"\"new\"");
        w.succeed(&held).await;
        assert_eq!(w.record(&id).await.payload.as_ref(), b"\"new\"");
    }
}

async fn newest_arguments_are_kept_by_every_later_step(w: &World) {
    let id = replaced(w, Status::Queued).await;
    let lost = w.claim_one().await;
    let again = Claim { owned_leases: Some(vec![]), ..claim_request(1) };
    let held = w.claim_with(again).await.deliveries.remove(0);
    assert_eq!((&held.lease.task_id, &held.payload), (&lost.lease.task_id, &lost.payload));
    w.cancel(&id).await;
    assert_eq!(w.record(&id).await.payload.as_ref(), b"\"new\"");
    w.succeed(&held).await;

    let id = replaced(w, Status::Queued).await;
    w.claim_one().await;
    w.advance(LEASE + MINUTE);
    let taken =
        w.claim_with(Claim { worker: worker("w2"), sweep: true, ..claim_request(1) }).await.deliveries.remove(0);
    assert_eq!(taken.payload.as_ref(), b"\"new\"");
    w.settle(&taken, Transition::Release).await;
    assert_eq!(w.record(&id).await.payload.as_ref(), b"\"new\"");
    let taken = w.claim_one().await;
    assert_eq!(taken.payload.as_ref(), b"\"new\"");
    w.retry(&taken, MINUTE).await;
    w.advance(MINUTE);
    let taken = w.claim_one().await;
    assert_eq!(taken.payload.as_ref(), b"\"new\"");
    w.fail(&taken).await;
    assert_eq!(w.record(&id).await.payload.as_ref(), b"\"new\"");

    let id = replaced(w, Status::Queued).await;
    w.cancel(&id).await;
    assert_eq!(w.record(&id).await.payload.as_ref(), b"\"new\"");
    let id = w.enqueue(latest().ttl(MINUTE)).await;
    w.enqueue_again(latest().payload("\"new\"").ttl(MINUTE)).await;
    w.advance(MINUTE * 2);
    assert!(w.claim(1).await.is_empty());
    let record = w.record(&id).await;
    assert_eq!((record.status, record.payload.as_ref()), (Status::Expired, &b"\"new\""[..]));

    let id = w.enqueue(latest().max_attempts(1)).await;
    w.enqueue_again(latest().payload("\"new\"").max_attempts(1)).await;
    w.claim_one().await;
    w.advance(LEASE + MINUTE);
    assert!(w.sweep(1).await.is_empty());
    let record = w.record(&id).await;
    assert_eq!((record.status, record.payload.as_ref()), (Status::DeadLettered, &b"\"new\""[..]));
}

async fn a_replaced_task_keeps_its_place(w: &World) {
    let first = w.enqueue(latest()).await;
    let second = w.enqueue(task("b")).await;
    for n in 0..20 {
        w.enqueue_again(latest().payload(n.to_string())).await;
    }
    let held = w.claim(2).await;
    assert_eq!([&held[0].lease.task_id, &held[1].lease.task_id], [&first, &second]);
    assert_eq!(held[0].payload.as_ref(), b"19");
}

/// Reschedules a task of this status by two hours.
async fn put_off(w: &World, status: Status, task: TaskBuilder) -> TaskId {
    let id = w.create_as(status, task).await.id;
    let again = w.enqueue_again(debounced().payload("\"old\"").max_attempts(1).delay(MINUTE * 120)).await;
    assert_eq!(again, existing(&id), "{status}");
    id
}

async fn a_waiting_task_takes_the_new_due_time(w: &World) {
    for (status, event) in [(Status::Delayed, EventKind::Queued), (Status::Queued, EventKind::RetryScheduled)] {
        let id = put_off(w, status, latest().payload("\"old\"")).await;
        assert_eq!(w.events_of(&id).await.last(), Some(&event), "{status}");
        let stats = w.stats().await;
        assert_eq!((stats.unfinished(), stats.queued), (1, 0), "{status}");
        w.assert_left(w.claim_with(claim_request(1)).await.next_due, MINUTE * 120);
        w.advance(MINUTE * 119);
        assert!(w.claim(1).await.is_empty(), "{status}");
        w.advance(MINUTE);
        let held = w.claim_one().await;
        assert_eq!((&held.lease.task_id, held.lease.attempt), (&id, 1), "{status}");
        assert_eq!(held.payload.as_ref(), b"\"old\"");
        w.succeed(&held).await;
    }
}

async fn a_task_that_is_rescheduled_keeps_all_but_its_time_to_live(w: &World) {
    let policy = latest().payload("\"old\"").priority(8).max_attempts(3);
    let id = put_off(w, Status::Queued, policy.clone().ttl(MINUTE * 300)).await;
    let record = w.record(&id).await;
    assert_eq!((record.status, record.policy, record.priority.level()), (Status::Delayed, policy.build().policy, 8));
    assert_eq!((record.payload.as_ref(), record.unique_key.as_deref()), (&b"\"old\""[..], Some("k")));
    w.cancel(&id).await;
    w.enqueue(latest()).await;
}

async fn conflicts_within_one_batch_meet_the_task_of_that_batch(w: &World) {
    let put_off = |n: u32| debounced().delay(MINUTE * n).build();
    let answers = w.enqueue_all(vec![put_off(0), put_off(5), put_off(3), task("b").build()]).await;
    let first = answers[0].id();
    let last = answers[3].id();
    assert!(answers[0].is_new() && answers[3].is_new());
    assert_eq!(answers[1..3], [existing(first), existing(first)]);
    let kinds = w.events_of(first).await;
    assert_eq!(kinds, [EventKind::Queued, EventKind::RetryScheduled]);
    assert_eq!(w.claim_one().await.lease.task_id, *last);
    w.assert_left(w.claim_with(claim_request(1)).await.next_due, MINUTE * 3);
    let replace = |n: usize| task("c").latest("k").payload(n.to_string());
    w.enqueue_all((0..200).map(|n| replace(n).build()).collect()).await;
    assert_eq!(w.claim_one().await.payload.as_ref(), b"199");
}

on_all_stores! {
    a_skipped_submission_changes_nothing,
    newest_arguments_run,
    newest_arguments_are_kept_by_every_later_step,
    a_replaced_task_keeps_its_place,
    a_waiting_task_takes_the_new_due_time,
    a_task_that_is_rescheduled_keeps_all_but_its_time_to_live,
    conflicts_within_one_batch_meet_the_task_of_that_batch,
}
