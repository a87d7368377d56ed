//! A `#[dtq::config]` function applies to the calls and the workers of a test.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::{Backoff, ErrorKind, Status};

const HOUR: Duration = Duration::from_secs(3600);
const PROVIDER: dtq::QueueDef = dtq::queue!(name = "configured", max_depth = 100);

#[dtq::task(queue = PROVIDER, max_attempts = 2, priority = 7, on_failure = report_delivery)]
async fn deliver() -> Result<(), TaskError> {
    Err("refused".into())
}

#[dtq::task(queue = PROVIDER)]
async fn report_delivery(_failed: FailedTask<deliver>) -> Result<(), TaskError> {
    Err("refused".into())
}

#[dtq::task]
async fn delivers_as_a_step(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(deliver::enqueue()).await?)
}

#[dtq::task]
async fn throttled() {}

#[dtq::task]
async fn perishable() {}

#[dtq::task]
async fn throttled_elsewhere(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(throttled::enqueue().queue("other")).await?)
}

#[dtq::task]
async fn perishes_as_a_step(flow: &Flow) -> Result<(), TaskError> {
    flow.compensate(throttled::enqueue());
    Ok(flow.run(perishable::enqueue().delay(HOUR)).await?)
}

#[dtq::task]
async fn perishes_before_its_time(flow: &Flow) -> Result<(), TaskError> {
    let at = flow.now().plus(2 * HOUR);
    // The time to live of a final step begins later.
    flow.finally(throttled::enqueue().at(at).ttl(HOUR));
    flow.sleep(HOUR + HOUR / 2).await;
    Ok(flow.run(perishable::enqueue().at(at).ttl(HOUR / 4)).await?)
}

#[dtq::task(max_attempts = 1)]
async fn hangs() {
    std::future::pending::<()>().await;
}

#[dtq::task]
async fn sleeps(flow: &Flow) {
    flow.sleep(2 * HOUR).await;
}

#[dtq::config]
fn configure(config: &mut dtq::Config) -> Result<(), String> {
    config.task::<deliver>().max_attempts(3).backoff(r#"linear(step = "10m")"#.parse()?);
    config.task::<report_delivery>().max_attempts(1);
    config.task::<throttled>().concurrency(Some(50));
    config.task::<perishable>().ttl(Some(HOUR / 2));
    config.task::<hangs>().timeout(Some(Duration::from_millis(1)));
    config.task::<sleeps>().timeout(Some(HOUR));
    config.queue(PROVIDER).max_depth(Some(2));
    Ok(())
}

#[dtq::test]
async fn configured_options_replace_only_their_own(t: &TestApp) {
    let handle = deliver::enqueue().await.unwrap();
    t.drain().await.assert_ran::<deliver>(1);
    let record = t.client().get(handle.id()).await.unwrap().unwrap();
    assert_eq!((record.status, record.priority.level()), (Status::Retrying, 7));
    assert_eq!(record.due_at.unwrap().since(t.now()), Duration::from_secs(600));
    t.run_to_end().await.assert_ran::<deliver>(2).assert_ran::<report_delivery>(1);
}

#[dtq::test]
async fn a_step_is_configured_and_a_call_has_the_last_word(t: &TestApp) {
    delivers_as_a_step::enqueue().await.unwrap();
    t.run_to_end().await.assert_ran::<deliver>(3);
    deliver::enqueue().max_attempts(1).await.unwrap();
    t.run_to_end().await.assert_ran::<deliver>(1);
}

#[dtq::test]
async fn a_queue_has_its_configured_limits(_: &TestApp) {
    deliver::enqueue_many([(), ()]).await.unwrap();
    assert!(matches!(deliver::enqueue().await, Err(EnqueueError::QueueFull { .. })));
}

#[dtq::test]
async fn a_configured_limit_refuses_no_call(t: &TestApp) {
    throttled::enqueue().queue("other").await.unwrap();
    throttled_elsewhere::enqueue().await.unwrap();
    t.run_to_end().await.assert_all_succeeded().assert_ran::<throttled>(2);
}

#[dtq::test]
async fn a_setting_that_refuses_a_call_is_named_and_undoes_no_saga(t: &TestApp) {
    let names_setting = |error: &str| error.contains("config.rs:") && error.ends_with("sets its `ttl`");
    assert!(names_setting(&perishable::enqueue().delay(HOUR).await.unwrap_err().to_string()));
    assert!(!names_setting(&perishable::enqueue().delay(HOUR).ttl(HOUR).await.unwrap_err().to_string()));

    let saga = perishes_as_a_step::enqueue().await.unwrap();
    t.drain().await.assert_ran::<throttled>(0);
    let record = saga.record().await.unwrap().unwrap();
    let failure = record.last_failure().unwrap();
    assert_eq!((record.status, failure.kind), (Status::Retrying, ErrorKind::Blocked));
    assert!(names_setting(&failure.message), "{failure:?}");
}

#[dtq::test]
async fn a_step_that_would_expire_before_its_time_is_refused(t: &TestApp) {
    let workflow = perishes_before_its_time::enqueue().await.unwrap();
    t.run_to_end().await.assert_ran::<throttled>(1).assert_ran::<perishable>(0);
    let record = workflow.record().await.unwrap().unwrap();
    assert_eq!(record.status, Status::DeadLettered);
    assert!(record.last_failure().unwrap().message.contains("would expire before it is due"), "{record:?}");
}

#[dtq::test]
async fn a_configured_timeout_is_named_when_it_passes(t: &TestApp) {
    let calls = [
        (hangs::enqueue().retention(9 * HOUR).await.unwrap(), true),
        (sleeps::enqueue().retention(9 * HOUR).await.unwrap(), true),
        (sleeps::enqueue().retention(9 * HOUR).timeout(HOUR / 2).await.unwrap(), false),
    ];
    let _ = t.run_to_end().await;
    for (handle, is_configured) in calls {
        let message = handle.record().await.unwrap().unwrap().last_failure().unwrap().message.clone();
        assert_eq!(message.ends_with("sets its `timeout`"), is_configured, "{message}");
    }
}

#[test]
fn a_parsed_backoff_equals_that_of_the_attribute() {
    macro_rules! assert_same {
        ($($backoff:expr),*) => {$({
            #[dtq::task(name = "never_linked", backoff = $backoff)]
            async fn declared();
            let parsed: Backoff = stringify!($backoff).parse().unwrap();
            assert_eq!(format!("{parsed:?}"), format!("{:?}", <declared as dtq::Task>::DEF.backoff));
        })*};
    }
    assert_same!(exponential, exponential(base = "2h"), exponential(jitter = 0.5, factor = 3, cap = "1h30m"));
    assert_same!(linear(), linear(step = "5s", cap = "1m"), fixed("0s"));

    let wrong =
        ["fixed", "fixed(5)", "linear(base = \"1s\")", "linear(cap = \"1m\", cap = \"2m\")", "constant(\"1s\")"];
    let out_of_range = ["exponential(factor = 0)", "exponential(jitter = NaN)", "linear(step = \"2m\", cap = \"1m\")"];
    for text in wrong.into_iter().chain(out_of_range) {
        assert!(text.parse::<Backoff>().is_err(), "{text}");
    }
}
