//! A dead letter is not requeued while another task holds its unique key.

use dtq::Client;
use dtq::types::{Status, TaskId, UniqueMode};
use dtq_tests::{DEFAULT, World, existing, in_progress, on_all_stores, task};

/// A dead letter that had this unique key.
async fn dead(w: &World, key: &str) -> TaskId {
    let delivery = w.running(task("quick").unique(key)).await;
    w.fail(&delivery).await;
    delivery.lease.task_id
}

async fn a_requeue_is_refused_while_another_task_holds_the_key(w: &World) {
    let client = Client::with_store(w.store());
    let letter = dead(w, "k").await;
    let holder = w.enqueue(task("quick").unique("k")).await;
    let refused = async || {
        let before = w.snapshot(&letter).await;
        let refusal = client.requeue([letter.clone()]).send("again").await.unwrap()[0].to_string();
        assert!(refusal.contains(&holder.to_string()), "{refusal}");
        assert_eq!(w.snapshot(&letter).await, before);
    };
    refused().await;
    let running = w.claim_one().await;
    refused().await;
    w.succeed(&running).await;
    w.requeue(&letter).await;
    let again = w.enqueue_again(task("quick").unique("k")).await;
    assert_eq!(again, existing(&letter), "it holds its key again");
}

async fn a_key_that_is_held_for_a_period_counts_after_its_task_too(w: &World) {
    let client = Client::with_store(w.store());
    let letter = dead(w, "k").await;
    let hour = std::time::Duration::from_secs(3600);
    let holder = w.running(task("quick").unique_as("k", UniqueMode::Period(hour))).await;
    w.succeed(&holder).await;
    let refusal = client.requeue([letter.clone()]).send("again").await.unwrap()[0].to_string();
    assert!(refusal.contains(&holder.lease.task_id.to_string()), "{refusal}");
    w.advance(hour * 2);
    w.requeue(&letter).await;
}

async fn many_are_requeued_but_for_those_whose_key_is_held(w: &World) {
    let client = Client::with_store(w.store());
    let held = dead(w, "held").await;
    let first = dead(w, "twice").await;
    let second = dead(w, "twice").await;
    let holder = w.enqueue(task("quick").unique("held")).await;
    let report = client.queue(DEFAULT).dead_letters().requeue("fixed").await.unwrap();
    assert_eq!(report.done, 1);
    assert_eq!(w.status(&held).await, Status::DeadLettered);
    assert_eq!((w.status(&first).await, w.status(&second).await), (Status::Queued, Status::DeadLettered));
    let conflicts: Vec<_> = report.key_conflicts.into_iter().map(|conflict| (conflict.id, conflict.holder)).collect();
    assert_eq!(conflicts, [(held, holder), (second, first)]);
}

async fn a_requeued_task_leaves_its_idempotency_key_to_a_newer_task(w: &World) {
    let day = std::time::Duration::from_secs(24 * 3600);
    let letter = w.running(task("quick").key("k")).await;
    w.fail(&letter).await;
    w.advance(day * 2);
    let newer = w.running(task("quick").key("k")).await.lease.task_id;
    w.requeue(&letter.lease.task_id).await;
    let again = w.claim_one().await;
    w.succeed(&again).await;
    w.advance(day * 2);
    assert_eq!(w.enqueue_again(task("quick").key("k")).await, in_progress(&newer));
}

on_all_stores! {
    a_requeue_is_refused_while_another_task_holds_the_key,
    a_key_that_is_held_for_a_period_counts_after_its_task_too,
    many_are_requeued_but_for_those_whose_key_is_held,
    a_requeued_task_leaves_its_idempotency_key_to_a_newer_task,
}
