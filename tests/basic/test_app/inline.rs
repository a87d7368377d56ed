//! Inline steps in a user's tests.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dtq::prelude::*;
use dtq::types::ErrorKind;
use tokio::sync::Notify;

#[dtq::task(inline, max_attempts = 2, backoff = fixed("1h"))]
async fn last_digits(ctx: &Context, card: Secret<String>) -> Result<String, TaskError> {
    if ctx.attempt() == 1 { Err("busy".into()) } else { Ok(card.expose()[4..].to_owned()) }
}

#[dtq::task]
async fn masks(flow: &Flow, card: Secret<String>) -> Result<String, TaskError> {
    Ok(flow.run(last_digits::enqueue(card)).await?)
}

#[dtq::test]
async fn each_attempt_is_reported(t: &TestApp) {
    masks::enqueue(Secret::new("11112222".into())).await.unwrap();
    t.drain().await.assert_ran::<last_digits>(1);
    t.assert_enqueued::<last_digits>(|call| call.card.expose() == "11112222");
    t.advance("1h").await;
    assert_eq!(t.drain().await.assert_ran::<last_digits>(1).results::<masks>(), ["2222"]);
}

#[dtq::test]
async fn a_mock_replaces_the_function(t: &TestApp) {
    t.mock::<last_digits>(|_| Ok("mocked".into()));
    masks::enqueue(Secret::new(String::new())).await.unwrap();
    assert_eq!(t.drain().await.results::<masks>(), ["mocked"]);
}

#[dtq::task(inline)]
async fn doubles(number: u32) -> u32 {
    2 * number
}

#[dtq::task]
async fn doubles_all(flow: &Flow, count: u32) -> usize {
    flow.run_many(doubles::enqueue_many(0..count)).await.into_iter().flatten().count()
}

#[dtq::test]
async fn steps_with_more_tasks_than_slots_finish(t: &TestApp) {
    doubles_all::enqueue_many([200, 200]).await.unwrap();
    assert_eq!(t.drain().await.results::<doubles_all>(), [200, 200]);
}

#[dtq::task]
async fn doubles_thrice(flow: &Flow, mut number: u32) -> Result<u32, TaskError> {
    for _ in 0..3 {
        number = flow.run(doubles::enqueue(number)).await?;
    }
    Ok(number)
}

#[dtq::test]
async fn consecutive_steps_share_one_attempt_as_on_a_worker(t: &TestApp) {
    doubles_thrice::enqueue(1).await.unwrap();
    let report = t.drain().await;
    assert_eq!(report.results::<doubles>(), [2, 4, 8]);
    assert_eq!(report.attempts_of::<doubles_thrice>().len(), 1);
}

#[dtq::test]
async fn run_next_runs_one_step_at_a_time(t: &TestApp) {
    doubles_thrice::enqueue(1).await.unwrap();
    assert_eq!(doubled_one_at_a_time(t).await, [2, 4, 8]);
    doubles_all::enqueue(3).await.unwrap();
    assert_eq!(doubled_one_at_a_time(t).await, [0, 2, 4]);
}

#[dtq::test]
async fn run_next_reports_the_end_of_a_workflow_after_its_last_step(t: &TestApp) {
    doubles_all::enqueue(1).await.unwrap();
    assert_eq!(t.run_next().await.unwrap().task, "doubles");
    assert_eq!(t.run_next().await.unwrap().result::<usize>(), 1);
    assert!(t.run_next().await.is_none());
}

async fn doubled_one_at_a_time(t: &TestApp) -> Vec<u32> {
    let mut results = Vec::new();
    while let Some(attempt) = t.run_next().await {
        if attempt.task == "doubles" {
            results.push(attempt.result::<u32>());
        }
    }
    results
}

#[dtq::test]
async fn consecutive_steps_that_are_not_deterministic_block_their_workflow(t: &TestApp) {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    #[dtq::task]
    async fn doubles_a_counter(flow: &Flow, waits: bool) -> Result<(), TaskError> {
        flow.run(doubles::enqueue(CALLS.fetch_add(1, Ordering::Relaxed))).await?;
        flow.run(doubles::enqueue(1)).await?;
        if waits {
            flow.sleep(Duration::from_hours(1)).await;
        }
        Ok(())
    }

    doubles_a_counter::enqueue_many([false, true]).await.unwrap();
    let report = t.drain().await;
    assert_eq!(report.attempts_of::<doubles_a_counter>().len(), 2);
    for attempt in report.attempts_of::<doubles_a_counter>() {
        let failure = attempt.failure.as_ref().unwrap();
        assert!(failure.kind == ErrorKind::Blocked && failure.message.contains("different arguments"), "{failure:?}");
    }
}

#[dtq::test]
async fn only_the_clock_of_the_test_moves_the_time_between_steps(t: &TestApp) {
    #[dtq::task(inline)]
    async fn takes_real_time() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    #[dtq::task]
    async fn measures_a_step(flow: &Flow) -> Result<Duration, TaskError> {
        let began = flow.now();
        flow.run(takes_real_time::enqueue()).await?;
        Ok(flow.now().since(began))
    }

    measures_a_step::enqueue().await.unwrap();
    assert_eq!(t.drain().await.results::<measures_a_step>(), [Duration::ZERO]);
}

#[dtq::test]
async fn advancing_the_clock_fires_a_timer_while_a_step_runs(t: &TestApp) {
    static HAS_STARTED: Notify = Notify::const_new();
    #[dtq::task(inline)]
    async fn runs_until_cancelled(ctx: &Context) {
        HAS_STARTED.notify_one();
        ctx.cancelled().await;
    }
    #[dtq::task]
    async fn gives_up_after_two_hours(flow: &Flow) -> bool {
        dtq::select! {
            _ = flow.run(runs_until_cancelled::enqueue()) => false,
            () = flow.sleep(Duration::from_hours(2)) => true,
        }
    }

    gives_up_after_two_hours::enqueue().await.unwrap();
    let (report, ()) = tokio::join!(t.drain(), async {
        HAS_STARTED.notified().await;
        t.advance("2h").await;
    });
    assert_eq!(report.results::<gives_up_after_two_hours>(), [true]);
}
