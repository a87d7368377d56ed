//! A verdict rests on what workers have counted, and so does not change when records are requeued or discarded.

use dtq_tests::{ProgramFixture, info, on_all_stores, task};

use super::problems::problems;
use super::*;

async fn deploy(w: &World, version: &str) {
    w.store().deregister("w1").await.unwrap();
    w.heartbeat(with!(info("w1"), version = version.into()), ALIVE).await;
    w.advance(MINUTE);
}

/// Runs `charge` for a minute, in which some cards are declined.
async fn trade(w: &World, succeeded: usize, declined: usize) {
    succeed(w, succeeded, || task("charge")).await;
    fail_many(w, declined, || task("charge"), "declined").await;
    w.advance(MINUTE);
}

async fn discard_all(w: &World) {
    open(w, "/tasks?filter=status:dead_lettered").await.press("Discard all", &[]).await;
}

async fn steady_declines_stay_calm_through_an_outage_with_another_error(w: &World) {
    deploy(w, "1.0").await;
    trade(w, 96, 4).await;
    for _ in 0..2 {
        fail_many(w, 96, || task("charge"), "timed out").await;
        fail_many(w, 4, || task("charge"), "declined").await;
        w.advance(MINUTE);
    }
    assert_eq!(problems(w).await, ["charge is failing in default."]);
    open(w, "/failures").await.shows("1 error needs attention.").press("Requeue 192", &[]).await;
    let success = |_: &_| Transition::Succeeded { result: None };
    settle_on(w, &claim_request(0).worker, w.drain(claim_request(128)).await, success).await;
    assert_eq!(problems(w).await, [""; 0]);

    discard_all(w).await;
    trade(w, 120, 5).await;
    assert_eq!(problems(w).await, [""; 0]);
}

async fn a_version_that_fails_less_is_not_blamed(w: &World) {
    deploy(w, "1.0.0").await;
    trade(w, 192, 8).await;
    discard_all(w).await;
    deploy(w, "1.0.1").await;
    trade(w, 3, 1).await;
    trade(w, 492, 4).await;
    assert_eq!(problems(w).await, [""; 0]);
    assert!(!open(w, "/failures").await.html.contains("roll back"));
    ProgramFixture::new(w).stdout(&["doctor"]);
}

async fn a_version_is_blamed_only_if_the_older_one_works_meanwhile(w: &World) {
    deploy(w, "1.0").await;
    trade(w, 96, 4).await;
    deploy(w, "2.0").await;
    fail_many(w, 10, || task("charge"), "timed out").await;
    assert_eq!(problems(w).await, ["Version 2.0 is failing in default."]);
    report(w, "charge", "1.0", 0, &[(10, "timed out")]).await;
    assert_eq!(problems(w).await, ["charge is failing in default."]);
}

async fn a_version_on_which_the_task_has_worked_is_not_blamed(w: &World) {
    deploy(w, "1.0").await;
    trade(w, 96, 4).await;
    deploy(w, "2.0").await;
    trade(w, 20, 1).await;
    fail_many(w, 20, || task("charge"), "timed out").await;
    assert_eq!(problems(w).await, ["charge is failing in default."]);
}

async fn a_pause_for_maintenance_has_no_other_cause_and_hides_no_incident(w: &World) {
    w.heartbeat(with!(info("w1"), queues = vec![queue("default"), queue("alerts")]), ALIVE).await;
    trade(w, 120, 5).await;
    client(w).queue("default").pause("maintenance").await.unwrap();
    let page = open(w, "/").await;
    assert_eq!(page.shows("maintenance").headline(), "default is paused.");
    assert!(!page.html.contains("declined") && !page.html.contains("before you resume"));

    client(w).queue("alerts").pause("maintenance").await.unwrap();
    client(w).queue("default").resume("done").await.unwrap();
    fail_many(w, 30, || task("charge"), "timed out").await;
    client(w).queue("default").pause("the bank is down").await.unwrap();
    assert_eq!(open(w, "/").await.has("Error", "timed out").headline(), "default is paused.");
}

/// Lets tasks fail with messages that each have their own pattern.
async fn fail_differently(w: &World, numbers: std::ops::Range<u32>) {
    let word = |number: u32| String::from_iter(number.to_string().bytes().map(|digit| char::from(digit + 60)));
    w.enqueue_many(numbers.len(), || task("charge")).await;
    let mut messages = numbers.map(|number| format!("cannot reach {}@example.com", word(number)));
    let end = |_: &_| Transition::Failed { failure: failure(&messages.next().unwrap()) };
    settle_on(w, &claim_request(0).worker, w.drain(claim_request(128)).await, end).await;
}

async fn an_outage_with_many_messages_is_not_charged_to_a_rare_error(w: &World) {
    deploy(w, "1.0").await;
    trade(w, 95, 5).await;
    report(w, "charge", "1.0", 100_000, &[]).await;
    w.advance(MINUTE);
    fail_differently(w, 0..200).await;
    let outage = Vec::from_iter(('g'..='z').flat_map(|one| ('g'..='z').map(move |other| format!("no {one}{other}"))));
    report(w, "charge", "1.0", 0, &Vec::from_iter(outage.iter().map(|error| (50, &**error)))).await;
    open(w, "/failures").await.shows("1 error needs attention.").shows("minor in defaultErrordeclined");
}

async fn a_slow_outage_is_not_charged_to_declines_with_many_messages(w: &World) {
    deploy(w, "1.0").await;
    report(w, "charge", "1.0", 192, &[]).await;
    fail_differently(w, 0..8).await;
    for _ in 0..20 {
        w.advance(MINUTE);
        report(w, "charge", "1.0", 0, &[(1, "timed out")]).await;
    }
    fail_many(w, 5, || task("charge"), "timed out").await;
    open(w, "/failures").await.shows("1 error needs attention.").shows("minor in defaultErrors such as");
}

async fn the_retries_that_an_outage_has_left_blame_no_group(w: &World) {
    deploy(w, "1.0").await;
    for group in ["a", "b"] {
        retry_many(w, 5, || task("hook").group(group), HOUR).await;
    }
    w.advance(MINUTE);
    for group in ["c", "d", "e", "f", "g", "h"] {
        succeed(w, 1, || task("hook").group(group)).await;
    }
    assert_eq!(problems(w).await, ["10 tasks are still waiting for a retry in default."]);
}

async fn a_fix_that_fails_too_keeps_the_version_to_roll_back_to(w: &World) {
    deploy(w, "1.0").await;
    trade(w, 96, 4).await;
    for (version, failures) in [("1.1", 50), ("1.2", 5)] {
        deploy(w, version).await;
        fail_many(w, failures, || task("charge"), "timed out").await;
    }
    let page = open(w, "/").await;
    page.shows("Version 1.2 is failing").has("Version", "1.1 and 1.2").shows("roll back to version 1.0");
}

on_all_stores!(
    the_retries_that_an_outage_has_left_blame_no_group,
    a_fix_that_fails_too_keeps_the_version_to_roll_back_to,
    an_outage_with_many_messages_is_not_charged_to_a_rare_error,
    a_slow_outage_is_not_charged_to_declines_with_many_messages,
    steady_declines_stay_calm_through_an_outage_with_another_error,
    a_version_that_fails_less_is_not_blamed,
    a_version_is_blamed_only_if_the_older_one_works_meanwhile,
    a_version_on_which_the_task_has_worked_is_not_blamed,
    a_pause_for_maintenance_has_no_other_cause_and_hides_no_incident,
);
