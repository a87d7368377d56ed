//! Messages of failed assertions.

use std::time::Duration;

use dtq::prelude::*;

use super::{charge, said, shout, with_rates};

#[dtq::test]
async fn a_failed_assertion_lists_the_calls(t: &TestApp) {
    charge::enqueue(18, 500).await.unwrap();
    charge::enqueue(19, 500).delay(Duration::from_secs(600)).queue("high").await.unwrap();
    shout::enqueue("a".into()).await.unwrap();
    assert_eq!(
        said(|| t.assert_enqueued::<charge>(|a| a.order == 17)),
        "no enqueued call of `testing_charge` matches the condition; enqueued: 2 calls\n  - \
         {\"order\":18,\"cents\":500}\n  - {\"order\":19,\"cents\":500}, in queue \"high\", delayed by 10m\n  other \
         tasks: `testing_shout` (1)"
    );
    assert_eq!(
        said(|| t.assert_not_enqueued::<charge>(|a| a.order == 18)),
        "1 call of `testing_charge` should not have been enqueued:\n  - {\"order\":18,\"cents\":500}"
    );
}

/// Its name differs by one letter from another one.
#[dtq::task(name = "testing_charged")]
async fn charged() {}

#[dtq::test]
async fn a_task_of_a_similar_name_may_be_meant(t: &TestApp) {
    assert_eq!(
        said(|| t.assert_enqueued::<charge>(|_| true)),
        "no call of `testing_charge` was enqueued\n  nothing was enqueued: a call does nothing until it is awaited \
         and its transaction commits, and a thread that was not started by the test's runtime uses a different store"
    );
    charged::enqueue_many([(), ()]).await.unwrap();
    assert_eq!(
        said(|| t.assert_enqueued::<charge>(|_| true)),
        "no call of `testing_charge` was enqueued\n  enqueued: `testing_charged` (2)\n  did you mean `testing_charged`?"
    );
}

#[dtq::test]
async fn a_task_that_did_not_succeed_is_listed_with_its_error_and_next_step(t: &TestApp) {
    with_rates(t);
    charge::enqueue(1, 13).await.unwrap();
    charge::enqueue(2, 0).await.unwrap();
    charge::enqueue(3, 1).await.unwrap();
    shout::enqueue("a".into()).ttl(Duration::from_secs(9)).delay(Duration::from_secs(1)).await.unwrap();
    let drained = t.drain().await;
    let said = said(|| drained.assert_all_succeeded().attempts().len());
    assert_eq!(
        said,
        "2 of 3 tasks did not succeed:\n  \
         - testing_charge {\"order\":1,\"cents\":13}: retrying after attempt 1 of 3: declined at attempt 1 (next \
         attempt after t.advance(\"10s\"))\n  \
         - testing_charge {\"order\":2,\"cents\":0}: dead_lettered after attempt 1 of 3: \
         permanent: nothing to charge\n  \
         - testing_charge {\"order\":3,\"cents\":1}: succeeded"
    );
    t.advance("10s").await;
    let text = t.drain().await.to_string();
    assert!(text.contains("testing_shout {\"text\":\"a\"}: expired: it did not start in time"), "{text}");
}

#[dtq::test]
async fn a_drain_that_runs_nothing_says_why(t: &TestApp) {
    let drained = t.drain().await;
    let empty = said(|| drained.assert_all_succeeded().attempts().len());
    assert_eq!(empty, "nothing ran: no task is in the store; was the call awaited?");
    shout::enqueue("a".into()).delay(Duration::from_secs(600)).await.unwrap();
    let drained = t.drain().await;
    assert_eq!(
        said(|| drained.assert_all_succeeded().attempts().len()),
        "nothing ran: the next task is due in 10m: call t.advance(\"10m\") before t.drain()"
    );
    assert_eq!(
        said(|| drained.assert_ran::<shout>(1).attempts().len()),
        "`testing_shout` ran 0 times in this drain, expected 1:\n  nothing ran: the next task is due in 10m: call \
         t.advance(\"10m\") before t.drain()"
    );
}

#[dtq::test]
#[should_panic(
    expected = "messages.rs:92:7: task `testing_charge` takes #[state] of type test_app::Rates, but the test provides \
         none: call t.state(..) first"
)]
async fn state_that_is_missing_is_reported_with_task_and_type(t: &TestApp) {
    charge::enqueue(1, 1).await.unwrap();
    t.drain().await.assert_all_succeeded();
}

#[dtq::test]
#[should_panic(expected = "\"10 parsecs\" is not a duration such as \"30s\" or \"1h30m\"")]
async fn text_that_is_no_duration_is_refused(t: &TestApp) {
    t.advance("10 parsecs").await;
}

/// Waits for an event that never happens.
#[dtq::task(name = "testing_waits")]
async fn waits() {
    std::future::pending::<()>().await;
}

#[dtq::test]
#[should_panic(
    expected = "handlers are still running after 50ms of real time: `testing_waits`; are they waiting for something \
         that the test never does?"
)]
async fn a_handler_that_hangs_is_named(t: &TestApp) {
    waits::enqueue().await.unwrap();
    t.drain_within(Duration::from_millis(50)).await.assert_nothing_ran();
}

/// Snoozes for ever.
#[dtq::task(name = "testing_snoozes")]
async fn snoozes() -> Result<(), TaskError> {
    Err(TaskError::snooze(Duration::from_secs(1)))
}

#[dtq::test]
#[should_panic(
    expected = "there are still tasks to run after advancing the clock 1000 times; does a task snooze forever?"
)]
async fn a_task_without_an_end_is_reported(t: &TestApp) {
    snoozes::enqueue().await.unwrap();
    t.run_to_end().await.assert_nothing_ran();
}

#[dtq::test]
async fn results_of_another_type_are_reported(t: &TestApp) {
    shout::enqueue("a".into()).await.unwrap();
    let drained = t.drain().await;
    let said = said(|| drained.attempts()[0].result::<u64>());
    assert!(said.starts_with("the result of `testing_shout` has a different type: invalid type: string"), "{said}");
}

#[dtq::test]
async fn a_superseded_attempt_announces_no_retry(t: &TestApp) {
    #[dtq::task(unique = "{user}")]
    async fn enqueues_its_successor(user: u64, is_first: bool) -> Result<(), TaskError> {
        if is_first {
            enqueues_its_successor::enqueue(user, false).await?;
            return Err("outdated".into());
        }
        Ok(())
    }

    enqueues_its_successor::enqueue(7, true).await.unwrap();
    let report = t.run_to_end().await;
    let first = &report.attempts()[0];
    assert_eq!((first.status, first.due_in), (dtq::types::Status::Cancelled, None), "{first}");
}
