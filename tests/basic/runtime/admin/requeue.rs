//! Requeuing through a client: in bulk, and with task keys.

use std::time::Duration;

use dtq::Client;
use dtq::admin::BulkReport;
use dtq::store::{ActionOutcome, BATCH, Settlement, Transition};
use dtq::types::{Status, TaskId, UniqueMode};
use dtq_tests::{DEFAULT, WorkerFixture, World, applied, claim_request, existing, in_progress, on_all_stores, task};

use super::bulk::{client, die};
use crate::client::task_keys::pays_once;

/// A dead letter that had this unique key.
async fn dead(w: &World, key: &str) -> TaskId {
    let delivery = w.running(task("quick").unique(key)).await;
    w.fail(&delivery).await;
    delivery.lease.task_id
}

async fn a_requeue_is_refused_while_another_task_owns_the_key(w: &World) {
    let client = Client::with_store(w.store());
    let letter = dead(w, "k").await;
    let owner = w.enqueue(task("quick").unique("k")).await;
    let refused = async || {
        let before = w.snapshot(&letter).await;
        let refusal = client.requeue([letter.clone()]).send("again").await.unwrap()[0].to_string();
        assert!(refusal.contains(&owner.to_string()), "{refusal}");
        assert_eq!(w.snapshot(&letter).await, before);
    };
    refused().await;
    let running = w.claim_one().await;
    refused().await;
    w.succeed(&running).await;
    w.requeue(&letter).await;
    let again = w.enqueue_again(task("quick").unique("k")).await;
    assert_eq!(again, existing(&letter), "it owns its key again");
}

async fn a_key_that_is_owned_for_a_period_counts_after_its_task_too(w: &World) {
    let client = Client::with_store(w.store());
    let letter = dead(w, "k").await;
    let hour = Duration::from_secs(3600);
    let owner = w.running(task("quick").unique_as("k", UniqueMode::Period(hour))).await;
    w.succeed(&owner).await;
    let refusal = client.requeue([letter.clone()]).send("again").await.unwrap()[0].to_string();
    assert!(refusal.contains(&owner.lease.task_id.to_string()), "{refusal}");
    w.advance(hour * 2);
    w.requeue(&letter).await;
}

async fn many_are_requeued_but_for_those_whose_key_is_owned(w: &World) {
    let client = Client::with_store(w.store());
    let held = dead(w, "held").await;
    let first = dead(w, "twice").await;
    let second = dead(w, "twice").await;
    let owner = w.enqueue(task("quick").unique("held")).await;
    let report = client.queue(DEFAULT).dead_letters().requeue("fixed").await.unwrap();
    assert_eq!(report.done, 1);
    assert_eq!(w.status(&held).await, Status::DeadLettered);
    assert_eq!((w.status(&first).await, w.status(&second).await), (Status::Queued, Status::DeadLettered));
    let conflicts: Vec<_> = report.key_conflicts.into_iter().map(|conflict| (conflict.id, conflict.owner)).collect();
    assert_eq!(conflicts, [(held, owner), (second, first)]);
}

async fn only_one_task_with_an_idempotency_key_is_requeued(w: &World) {
    let mut ids = Vec::new();
    for _ in 0..2 {
        let failed = w.running(task("quick").key("k").no_dead_letter().retention(Duration::from_hours(240))).await;
        w.fail(&failed).await;
        w.advance(Duration::from_secs(2 * 24 * 3600));
        ids.push(failed.lease.task_id);
    }
    let report = client(w).queue(DEFAULT).tasks().status(Status::Failed).requeue("fixed").await.expect("requeue");
    assert_eq!((report.done, report.key_conflicts.len()), (1, 1));
    assert_eq!(w.try_requeue(&ids[1]).await, ActionOutcome::KeyConflict(ids[0].clone()));
    assert_eq!(w.enqueue_again(task("quick").key("k")).await, in_progress(&ids[0]));
}

async fn all_that_match_are_requeued(w: &World) {
    let wanted = die(w, 300, "charge", "timed out after").await;
    die(w, 50, "charge", "refused").await;
    die(w, 50, "send", "timed out after").await;
    let letters = client(w).queue(DEFAULT).dead_letters().task("charge").error_contains("timed out");
    let report = letters.requeue("deployed the fix").await.expect("requeue");
    assert_eq!(applied(&report), (300, 0));
    assert_eq!((w.dead_letters().await.len(), w.stats().await.queued), (100, 300));
    let again = w.drain(claim_request(BATCH)).await;
    let mut got: Vec<_> = again.into_iter().map(|held| held.lease.task_id).collect();
    let mut wanted = wanted;
    got.sort();
    wanted.sort();
    assert_eq!(got, wanted);
    assert_eq!(letters.requeue("once more").await.expect("requeue"), BulkReport::default());
}

async fn what_dies_again_meanwhile_is_left_for_the_next_time(w: &World) {
    die(w, 600, "t", "x").await;
    let client = client(w);
    let letters = client.queue(DEFAULT).dead_letters();
    // A worker that fails every task at once, as long as there are any.
    let busy = w.store();
    let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let stopped = stop.clone();
    let worker = tokio::spawn(async move {
        while !stopped.load(std::sync::atomic::Ordering::Relaxed) {
            let held = busy.claim(claim_request(BATCH)).await.expect("claim").deliveries;
            let fail = |delivery| Settlement {
                delivery,
                transition: Transition::Failed { failure: dtq_tests::failure("again") },
            };
            busy.settle(held.into_iter().map(fail).collect()).await.expect("settle");
            tokio::task::yield_now().await;
        }
    });
    w.advance(Duration::from_secs(1));
    let report = dtq_tests::promptly("it ends", letters.requeue("round")).await.expect("requeue");
    stop.store(true, std::sync::atomic::Ordering::Relaxed);
    worker.await.expect("it stops");
    assert!(report.done >= 600 && report.skipped == 0, "{report:?}");
}

async fn a_succeeded_task_runs_again_only_when_that_is_insisted_on(w: &World) {
    let id = w.create_with_status(Status::Succeeded).await.id;
    let client = client(w);
    assert_eq!(
        client.requeue([id.clone()]).send("why").await.expect("requeue"),
        [ActionOutcome::InvalidStatus(Status::Succeeded)]
    );
    assert_eq!(
        client.requeue([id.clone()]).include_succeeded().send("yes").await.expect("requeue"),
        [ActionOutcome::Done]
    );
    assert_eq!(w.status(&id).await, Status::Queued);
}

async fn requeued_dead_letters_keep_their_order(w: &World) {
    let ids = die(w, 600, "a", "x").await;
    client(w).queue(DEFAULT).dead_letters().requeue("").await.unwrap();
    assert!(w.drain(claim_request(BATCH)).await.iter().map(|delivery| &delivery.lease.task_id).eq(&ids));
}

async fn many_cancelled_tasks_are_requeued(w: &World) {
    w.enqueue_many(1500, || task("a").retention(Duration::from_secs(7200))).await;
    assert_eq!(w.cancel_backlog().await, 1500);
    let cancelled = w.tasks().status(Status::Cancelled);
    assert_eq!(cancelled.count().await.unwrap(), 1500);
    assert_eq!(cancelled.requeue("").await.unwrap().done, 1500);
}

async fn a_requeue_cannot_change_the_arguments_of_a_key(w: &World) {
    let fixture = WorkerFixture::new(w);
    let payment = pays_once::enqueue(1, 500).on(&fixture.client).await.unwrap();
    payment.cancel("a mistake").await.unwrap();
    let requeue = |json: &'static str| fixture.client.requeue([payment.id().clone()]).arguments(json).send("corrected");

    let error = requeue(r#"{"order": 2, "cents": 500}"#).await.unwrap_err().to_string();
    assert!(error.contains("`order`") && error.contains("enqueue a new task"), "{error}");
    assert_eq!(w.status(payment.id()).await, Status::Cancelled);
    assert_eq!(requeue(r#"{"order": 1, "cents": 600}"#).await.unwrap(), [ActionOutcome::Done]);

    // A repair that leaves the key as it is.
    let undecodable = w.enqueue(task("pays_once").key("order-3").payload(r#"{"order": "3", "cents": 1}"#)).await;
    w.cancel(&undecodable).await;
    let repair = fixture.client.requeue([undecodable]).arguments(r#"{"order": 3, "cents": 1}"#);
    assert_eq!(repair.send("corrected").await.unwrap(), [ActionOutcome::Done]);
}

on_all_stores! {
    a_requeue_is_refused_while_another_task_owns_the_key,
    a_key_that_is_owned_for_a_period_counts_after_its_task_too,
    many_are_requeued_but_for_those_whose_key_is_owned,
    only_one_task_with_an_idempotency_key_is_requeued,
    all_that_match_are_requeued,
    what_dies_again_meanwhile_is_left_for_the_next_time,
    a_succeeded_task_runs_again_only_when_that_is_insisted_on,
    requeued_dead_letters_keep_their_order,
    many_cancelled_tasks_are_requeued,
    a_requeue_cannot_change_the_arguments_of_a_key,
}
