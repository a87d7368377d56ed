//! Tasks that failed permanently.

use std::time::Duration;

use dtq::store::{SettleOutcome, Transition};
use dtq::types::event::EventKind;
use dtq::types::{ErrorKind, Failure, Policy, Status};
use dtq_tests::{World, all_pages, on_all_stores, queue, task};

const DAY: Duration = Duration::from_secs(86_400);

async fn a_task_that_failed_for_good_is_a_dead_letter(w: &World) {
    let delivery = w.running(task("billing::charge")).await;
    let failure = Failure::new(ErrorKind::Permanent, "no such order");
    let answer = w.settle(&delivery, Transition::Failed { failure: failure.clone() }).await;
    assert_eq!(answer, SettleOutcome::Applied(Status::DeadLettered));
    let record = w.record(&delivery.lease.task_id).await;
    assert_eq!((record.status, record.last_failure()), (Status::DeadLettered, Some(&failure)));
    let letters = w.dead_letters().await;
    assert_eq!(letters.len(), 1);
    assert_eq!((&letters[0].id, letters[0].task.as_str()), (&delivery.lease.task_id, "billing::charge"));
    assert_eq!((letters[0].attempt, &letters[0].last_failure), (1, &Some(failure)));
    assert_eq!(letters[0].finished_at, record.finished_at);
}

async fn a_dead_letter_is_reported_and_counted(w: &World) {
    let delivery = w.running(task("a")).await;
    w.fail(&delivery).await;
    let events = w.events_of(&delivery.lease.task_id).await;
    assert_eq!(events, [EventKind::Queued, EventKind::Started, EventKind::DeadLettered]);
    let stats = w.stats().await;
    assert_eq!((stats.dead_lettered, stats.failed, stats.running), (1, 0, 0));
}

async fn without_dead_letters_it_is_failed(w: &World) {
    let delivery = w.running(task("a").no_dead_letter()).await;
    w.fail(&delivery).await;
    assert_eq!(w.status(&delivery.lease.task_id).await, Status::Failed);
    assert_eq!(w.dead_letters().await, []);
    assert_eq!(w.events_of(&delivery.lease.task_id).await.last(), Some(&EventKind::Failed));
    let stats = w.stats().await;
    assert_eq!((stats.dead_lettered, stats.failed, stats.running), (0, 1, 0));
}

async fn a_dead_letter_has_the_number_of_its_last_attempt(w: &World) {
    let first = w.running(task("a")).await;
    w.retry(&first, Duration::ZERO).await;
    let second = w.claim_one().await;
    w.fail(&second).await;
    assert_eq!(w.dead_letters().await[0].attempt, 2);
    assert_eq!(w.record(&first.lease.task_id).await.attempts.len(), 2);
}

async fn a_failed_task_never_runs_again(w: &World) {
    for new in [task("a"), task("a").no_dead_letter()] {
        let delivery = w.running(new).await;
        w.fail(&delivery).await;
    }
    w.advance(dtq_tests::LEASE * 2);
    assert!(w.sweep(10).await.is_empty());
}

async fn dead_letters_come_oldest_first_and_can_be_paged(w: &World) {
    let mut failed = Vec::new();
    for _ in 0..7 {
        let delivery = w.running(task("a")).await;
        w.fail(&delivery).await;
        failed.push(delivery.lease.task_id);
    }
    let listed = all_pages(&w.tasks().status(Status::DeadLettered), 3).await;
    assert!(listed.iter().map(|letter| &letter.id).eq(&failed));
}

async fn each_queue_has_its_own_dead_letters(w: &World) {
    for name in ["a", "b"] {
        let delivery = w.running(task(name).queue(name)).await;
        w.fail(&delivery).await;
    }
    let letters = w.dead_letters_of(&queue("a")).await;
    assert_eq!(letters.iter().map(|letter| letter.task.as_str()).collect::<Vec<_>>(), ["a"]);
    assert_eq!(w.dead_letters_of(&queue("never")).await, []);
}

async fn dead_letters_outlive_the_retention_by_far_but_not_for_ever(w: &World) {
    assert_eq!(Policy::DEAD_LETTER_RETENTION, DAY * 30);
    for retention in [Duration::ZERO, Duration::from_secs(60)] {
        let delivery = w.running(task("a").retention(retention)).await;
        w.fail(&delivery).await;
    }
    w.advance(DAY * 29);
    assert_eq!(w.dead_letters().await.len(), 2);
    w.advance(DAY * 2);
    assert_eq!(w.dead_letters().await, []);
}

async fn a_dead_letters_record_can_be_looked_at_as_long_as_it_is_listed(w: &World) {
    let delivery = w.running(task("a").payload("{\"order\":7}").retention(Duration::from_secs(60))).await;
    w.fail(&delivery).await;
    w.advance(DAY * 29);
    let record = w.record(&delivery.lease.task_id).await;
    assert_eq!((record.status, record.payload.as_ref()), (Status::DeadLettered, &b"{\"order\":7}"[..]));
}

on_all_stores! {
    a_task_that_failed_for_good_is_a_dead_letter,
    a_dead_letter_is_reported_and_counted,
    without_dead_letters_it_is_failed,
    a_dead_letter_has_the_number_of_its_last_attempt,
    a_failed_task_never_runs_again,
    dead_letters_come_oldest_first_and_can_be_paged,
    each_queue_has_its_own_dead_letters,
    dead_letters_outlive_the_retention_by_far_but_not_for_ever,
    a_dead_letters_record_can_be_looked_at_as_long_as_it_is_listed,
}
