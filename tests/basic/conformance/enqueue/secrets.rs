//! What the store does about secrets, which it cannot read.

use std::time::Duration;

use dtq::store::{PruneRequest, Transition};
use dtq::types::{ErrorKind, Failure, Status};
use dtq_tests::{DEFAULT, TaskBuilder, World, failure, on_all_stores, queue, task};

/// The payload is long enough to be pruned.
fn call(customer: u32, ciphertext: &str) -> TaskBuilder {
    let padding = "x".repeat(4096);
    let secret = format!(r#""$secret":"k1:{ciphertext}""#);
    let secrets = format!(r#""token":{{{secret}}},"tagged":{{"type":"a",{secret}}},"flat":{{{secret},"b":1}}"#);
    task("a").key("k").payload(format!(r#"{{{secrets},"customer":{customer},"note":"{padding}"}}"#))
}

async fn assert_only_other_arguments_differ(w: &World) {
    for (customer, differs) in [(7, false), (8, true)] {
        let reply = w.enqueue_again(call(customer, "BBBB")).await;
        assert_eq!(reply.key_owner().map(|(_, other_arguments)| other_arguments), Some(differs), "{reply:?}");
    }
}

async fn a_key_comparison_ignores_the_ciphertext_even_after_pruning(w: &World) {
    w.succeed(&w.running(call(7, "AAAA")).await).await;
    assert_only_other_arguments_differ(w).await;

    let pruned = w
        .store()
        .prune(PruneRequest { queue: queue(DEFAULT), keep: Some(0), min_age: Duration::ZERO, actor: None })
        .await;
    assert_eq!(pruned.unwrap().report.tasks, 1);
    assert_only_other_arguments_differ(w).await;
}

async fn a_missing_secret_is_another_argument(w: &World) {
    let call = |token: &str| task("a").key("k").payload(format!(r#"{{"token":{token}}}"#));
    w.succeed(&w.running(call(r#"{"$secret":"k1:AAAA"}"#)).await).await;
    let reply = w.enqueue_again(call("null")).await;
    assert!(matches!(reply.key_owner(), Some((_, true))), "{reply:?}");
}

async fn a_listing_shows_no_part_of_a_secret(w: &World) {
    w.enqueue(call(7, &"A".repeat(400))).await;
    let listed = w.client().queue(DEFAULT).tasks().list(1).await.unwrap();
    assert_eq!(listed[0].payload_preview, r#"{"token":"[redacted]""#);
}

async fn a_postponed_task_keeps_its_attempt_and_records_the_reason(w: &World) {
    let running = w.running(task("a").max_attempts(1)).await;
    w.settle_to(&running, Transition::Postpone { delay: Duration::ZERO, failure: failure("no key") }, Status::Delayed)
        .await;
    assert_eq!(w.record(&running.lease.task_id).await.last_failure(), Some(&failure("no key")));
    assert_eq!(w.claim_one().await.lease.attempt, 1);
}

async fn repeated_postponements_keep_their_first_and_latest_entry(w: &World) {
    let missing = |key: &str| Failure::new(ErrorKind::MissingKey, key);
    let mut running = w.running(task("a")).await;
    let undecodable = |text: &str| Failure::new(ErrorKind::Undecodable, text);
    for failure in
        [["a", "b", "c"].map(missing), ["d", "e", "f"].map(failure), ["g", "h", "i"].map(undecodable)].concat()
    {
        w.settle_to(&running, Transition::Postpone { delay: Duration::ZERO, failure }, Status::Delayed).await;
        running = w.claim_one().await;
    }
    let attempts = w.record(&running.lease.task_id).await.attempts;
    let failures: Vec<_> = attempts.into_iter().map(|attempt| attempt.failure.message).collect();
    assert_eq!(failures, ["a", "c", "d", "e", "f", "g", "i"]);
}

on_all_stores! {
    repeated_postponements_keep_their_first_and_latest_entry,
    a_missing_secret_is_another_argument,
    a_key_comparison_ignores_the_ciphertext_even_after_pruning,
    a_listing_shows_no_part_of_a_secret,
    a_postponed_task_keeps_its_attempt_and_records_the_reason,
}
