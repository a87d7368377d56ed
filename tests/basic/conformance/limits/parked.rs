//! Tasks that wait for a limit on their name, together with keys, schedules, listings, reports and manual actions.

use std::time::Duration;

use dtq::Client;
use dtq::store::{ActionOutcome, Claim, ListOrder, TaskAction, TaskQuery};
use dtq::types::event::EventKind;
use dtq::types::limits::LimitChanges;
use dtq::types::{Delivery, Status, TaskId, UniqueMode};
use dtq_tests::{
    DEFAULT, LEASE, NIGHTLY, TaskBuilder, World, claim_request, due_run, every, existing, on_all_stores, queue, task,
    worker,
};

const MINUTE: Duration = Duration::from_secs(60);
const LONG: Duration = Duration::from_secs(LEASE.as_secs() * 2);

/// A running task, and others of its name that were skipped because only one may run.
async fn held_back<const N: usize>(w: &World, others: [TaskBuilder; N]) -> (Delivery, [TaskId; N]) {
    w.set_limits(LimitChanges::new().task_concurrency("a", 1)).await;
    let held = w.running(task("a")).await;
    let ids = w.enqueue_new(others.map(TaskBuilder::build).to_vec()).await;
    let ids = ids.try_into().expect("as many answers as tasks");
    assert!(w.claim(10).await.is_empty());
    assert_eq!(counts(w).await, (1, N as u64));
    (held, ids)
}

/// For the limited name: how many tasks are running, and how many were skipped.
async fn counts(w: &World) -> (u64, u64) {
    let limits = w.limits().await;
    let [kind] = &limits.tasks[..] else { panic!("{limits:?}") };
    (kind.running, kind.throttled)
}

/// Asserts that the remaining tasks of the name run one at a time, in this order, and that no slot is lost.
async fn assert_continues(w: &World, held: &Delivery, rest: &[&TaskId]) {
    let mut held = held.clone();
    for id in rest {
        w.succeed(&held).await;
        held = w.claim_one().await;
        assert_eq!(&&held.lease.task_id, id);
        assert!(w.claim(10).await.is_empty());
    }
    w.succeed(&held).await;
    assert!(w.claim(10).await.is_empty());
    assert_eq!((counts(w).await, w.stats().await.unfinished()), ((0, 0), 0));
}

async fn a_task_that_was_skipped_is_cancelled_with_many(w: &World) {
    let (held, [first, second, third]) = held_back(w, [task("a"), task("a"), task("a")]).await;
    let targets = vec![first.clone().into(), third.clone().into(), held.lease.task_id.clone().into()];
    let outcomes = w.act(targets, TaskAction::Cancel { statuses: vec![Status::Queued], force: false }).await;
    assert_eq!(outcomes, [ActionOutcome::Done, ActionOutcome::Done, ActionOutcome::InvalidStatus(Status::Running)]);
    assert_eq!(counts(w).await, (1, 1));
    assert_continues(w, &held, &[&second]).await;
    for id in [&first, &third] {
        assert_eq!(w.status(id).await, Status::Cancelled);
        assert_eq!(w.events_of(id).await, [EventKind::Queued, EventKind::Cancelled]);
    }
}

async fn all_that_were_skipped_are_cancelled_by_a_filter(w: &World) {
    let (held, _) = held_back(w, [task("a"), task("a")]).await;
    let other = w.enqueue(task("b")).await;
    let tasks = Client::with_store(w.store()).queue(DEFAULT).tasks().status(Status::Queued).task("a");
    let report = tasks.cancel("moot").await.expect("cancel");
    assert_eq!((report.done, report.requested, report.skipped), (2, 0, 0));
    assert_eq!(counts(w).await, (1, 0));
    assert_eq!(w.claim_one().await.lease.task_id, other);
    w.succeed(&held).await;
    assert!(w.claim(10).await.is_empty());
}

/// A task `a` with a unique key.
pub(super) fn unique() -> TaskBuilder {
    task("a").latest("k")
}

async fn a_task_that_was_skipped_gets_new_arguments(w: &World) {
    let (held, [owner, last]) = held_back(w, [unique().payload("\"old\""), task("a")]).await;
    let again = unique().payload("\"new\"");
    assert_eq!(w.enqueue_again(again).await, existing(&owner));
    assert_eq!((w.record(&owner).await.payload, counts(w).await), ("\"new\"".into(), (1, 2)));
    w.succeed(&held).await;
    let next = w.claim_one().await;
    assert_eq!((&next.lease.task_id, &next.payload[..]), (&owner, &b"\"new\""[..]), "it keeps its place");
    assert_continues(w, &next, &[&last]).await;
}

async fn a_task_that_was_skipped_is_rescheduled(w: &World) {
    let (held, [owner, second]) = held_back(w, [unique(), task("a")]).await;
    let again = task("a").unique_as("k", UniqueMode::debounce(LONG));
    assert_eq!(w.enqueue_again(again).await, existing(&owner));
    assert_eq!((w.status(&owner).await, counts(w).await), (Status::Delayed, (1, 1)));
    w.succeed(&held).await;
    let next = w.claim_one().await;
    assert_eq!(next.lease.task_id, second);
    w.advance(LONG);
    // It is due and is skipped again. The other task continues elsewhere.
    let taken = w.sweep(10).await;
    assert_eq!((taken.len(), &taken[0].lease.task_id), (1, &second));
    assert_eq!((w.status(&owner).await, counts(w).await), (Status::Queued, (1, 1)));
    assert_continues(w, &taken[0], &[&owner]).await;
}

async fn a_key_until_the_start_is_owned_until_a_skipped_task_starts(w: &World) {
    let key = || task("a").latest("k");
    let (held, [owner]) = held_back(w, [key()]).await;
    assert_eq!(w.enqueue_again(key()).await, existing(&owner));
    w.succeed(&held).await;
    let next = w.claim_one().await;
    assert_eq!(next.lease.task_id, owner);
    let second = w.enqueue(key()).await;
    assert!(w.claim(10).await.is_empty());
    assert_continues(w, &next, &[&second]).await;
}

fn listing(status: Status, order: ListOrder, limit: usize) -> TaskQuery {
    TaskQuery { order, ..TaskQuery::new(queue(DEFAULT), status, limit) }
}

/// All tasks of a status. The result must not depend on the page size or the direction.
async fn listed(w: &World, status: Status) -> Vec<TaskId> {
    let ids = async |order, limit| {
        let tasks = w.list(listing(status, order, limit)).await;
        assert!(tasks.iter().all(|task| task.status == status), "{tasks:?}");
        tasks.into_iter().map(|task| task.id).collect::<Vec<_>>()
    };
    let whole = ids(ListOrder::OldestFirst, 100).await;
    for limit in [1, 2, 3] {
        assert_eq!(ids(ListOrder::OldestFirst, limit).await, whole, "pages of {limit}");
        let mut back = ids(ListOrder::NewestFirst, limit).await;
        back.reverse();
        assert_eq!(back, whole, "newest first, pages of {limit}");
    }
    whole
}

async fn a_task_that_was_skipped_is_listed_at_its_place(w: &World) {
    let (held, [first, second]) = held_back(w, [task("a"), task("a")]).await;
    let running = w.running(task("b")).await;
    let later = w.enqueue_many(2, || task("b")).await;
    let urgent = w.enqueue(task("a").priority(9)).await;
    assert_eq!(listed(w, Status::Queued).await, [&urgent, &first, &second, &later[0], &later[1]].map(Clone::clone));
    assert_eq!(listed(w, Status::Running).await, [held.lease.task_id, running.lease.task_id]);
}

async fn a_task_is_listed_once_when_it_is_skipped_between_pages(w: &World) {
    w.set_limits(LimitChanges::new().task_concurrency("a", 1)).await;
    let held = w.running(task("a")).await;
    let all = w.enqueue_many(6, || task("a")).await;
    for order in [ListOrder::OldestFirst, ListOrder::NewestFirst] {
        let mut query = listing(Status::Queued, order, 2);
        let mut seen = Vec::new();
        loop {
            let page = w.store().list(query.clone()).await.expect("list");
            seen.extend(page.tasks.into_iter().map(|task| task.id));
            // The first claim of a worker skips all of them.
            assert!(w.claim(10).await.is_empty());
            query.after = page.next;
            if query.after.is_none() {
                break;
            }
        }
        seen.sort();
        let mut expected = all.clone();
        expected.sort();
        assert_eq!(seen, expected);
    }
    w.succeed(&held).await;
}

async fn a_task_that_reports_progress_keeps_its_slot_and_frees_it(w: &World) {
    let (first, [second, third]) = held_back(w, [task("a"), task("a")]).await;
    w.report_everything(&first).await;
    assert_eq!((counts(w).await.0, w.claim(10).await.len()), (1, 0));
    // Also after a cancellation request, another report, and a reclaim.
    w.cancel(&first.lease.task_id).await;
    w.report_everything(&first).await;
    w.succeed(&first).await;
    let held = w.claim_one().await;
    assert_eq!(held.lease.task_id, second);
    w.report_everything(&held).await;
    w.advance(LEASE * 2);
    let taken = w.sweep(10).await;
    assert_eq!((taken.len(), &taken[0].lease.task_id, taken[0].lease.attempt), (1, &second, 2));
    assert_eq!(w.record(&second).await.checkpoint.as_deref(), Some(&b"[7]"[..]));
    w.report_everything(&taken[0]).await;
    assert!(w.claim_with(Claim { worker: worker("w2"), ..claim_request(10) }).await.deliveries.is_empty());
    assert_continues(w, &taken[0], &[&third]).await;
}

async fn a_fired_task_may_be_skipped(w: &World) {
    w.set_limits(LimitChanges::new().task_concurrency("report", 1)).await;
    w.planned(every(60, NIGHTLY), MINUTE).await;
    w.advance(MINUTE);
    let made = w.ran(due_run(&w.due_schedule().await, 2, MINUTE)).await;
    let held = w.claim_one().await;
    assert!(w.claim(10).await.is_empty());
    assert_eq!((&held.lease.task_id, counts(w).await), (&made[0], (1, 1)));
    assert_continues(w, &held, &[&made[1]]).await;
}

async fn kinds_that_were_skipped_start_in_their_order(w: &World) {
    w.set_limits(LimitChanges::new().task_concurrency("a", 0).task_concurrency("b", 0)).await;
    // Enqueued in one step, so that only their places order them.
    let kinds = ["b", "a", "a", "b", "a", "b", "b", "a"];
    let ids = w.enqueue_new(kinds.map(|kind| task(kind).build()).to_vec()).await;
    assert!(w.claim(10).await.is_empty());
    w.set_limits(LimitChanges::new().no_task_concurrency("a").no_task_concurrency("b")).await;
    let started: Vec<_> = w.drain(claim_request(3)).await.into_iter().map(|held| held.lease.task_id).collect();
    assert_eq!(started, ids);
}

on_all_stores! {
    kinds_that_were_skipped_start_in_their_order,
    a_task_that_was_skipped_is_cancelled_with_many,
    all_that_were_skipped_are_cancelled_by_a_filter,
    a_task_that_was_skipped_gets_new_arguments,
    a_task_that_was_skipped_is_rescheduled,
    a_key_until_the_start_is_owned_until_a_skipped_task_starts,
    a_task_that_was_skipped_is_listed_at_its_place,
    a_task_is_listed_once_when_it_is_skipped_between_pages,
    a_task_that_reports_progress_keeps_its_slot_and_frees_it,
    a_fired_task_may_be_skipped,
}
