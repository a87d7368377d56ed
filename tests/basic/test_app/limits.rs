//! Groups, order, concurrency limits and rates on the test's clock, and declared tasks.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use dtq::prelude::*;
use dtq::{NewSchedule, Recurrence};

#[dtq::task(group = "{customer}", ordered, backoff = fixed("1m"))]
async fn ordered_event(ctx: &Context, customer: u32, event: u32) -> Result<(u32, u32), TaskError> {
    if event == 2 && ctx.attempt() == 1 { Err("down".into()) } else { Ok((customer, event)) }
}

#[dtq::task(group = "{customer}", group_rate = "1/m")]
async fn rated_by_group(customer: u32) -> u32 {
    customer
}

const FREE_PLAN: dtq::QueueDef = dtq::queue!(name = "free-plan", group_rate = "1/m");
const PAID_PLAN: dtq::QueueDef = dtq::queue!(name = "paid-plan", group_rate = "1/m", burst = 3);

#[dtq::task(queue = FREE_PLAN, group = "{tenant}")]
async fn summarize(tenant: u32) -> u32 {
    tenant
}

#[dtq::task(queue = "free-plan", group = "{tenant}")]
async fn translate(tenant: u32) -> u32 {
    tenant
}

#[dtq::task(rate = "1/m")]
async fn rated() {}

#[dtq::task(group = "{customer}", concurrency = 1)]
async fn one_at_a_time(customer: u32) -> u32 {
    static RUNNING: AtomicU32 = AtomicU32::new(0);
    assert_eq!(RUNNING.fetch_add(1, Ordering::SeqCst), 0);
    tokio::time::sleep(Duration::from_millis(10)).await;
    RUNNING.fetch_sub(1, Ordering::SeqCst);
    customer
}

#[dtq::task]
async fn only_declared(token: Secret<String>) -> Result<usize, TaskError>;

#[dtq::task]
async fn calls_declared(flow: &Flow) -> Result<usize, TaskError> {
    Ok(flow.run(only_declared::enqueue(Secret::new("abc".into()))).await?)
}

const METERED: dtq::QueueDef = dtq::queue!(name = "metered", rate = "1/Min, burst 3", group_rate = "1/day, burst 5000");

#[dtq::task(queue = METERED, group = "{tenant}")]
async fn metered(tenant: u32) -> u32 {
    tenant
}

#[dtq::test]
async fn the_burst_of_a_group_is_not_that_of_its_queue(t: &TestApp) {
    metered::enqueue_many([7; 10]).await.unwrap();
    assert_eq!(t.drain().await.results::<metered>(), [7; 3]);
}

#[dtq::test]
async fn an_ordered_group_waits_for_a_retry_and_a_crash(t: &TestApp) {
    ordered_event::enqueue_many([(7, 1), (7, 2), (7, 3)]).await.unwrap();
    assert_eq!(t.crash_worker().await.len(), 1);
    t.drain().await.assert_nothing_ran();

    t.advance("1m").await;
    assert_eq!(t.drain().await.attempts().iter().map(|attempt| attempt.attempt).collect::<Vec<_>>(), [2, 1]);
    let rest = t.run_to_end().await;
    assert_eq!(rest.attempts().iter().map(|attempt| attempt.result()).collect::<Vec<(u32, u32)>>(), [(7, 2), (7, 3)]);
}

#[dtq::test]
async fn rates_follow_the_clock_of_the_test(t: &TestApp) {
    rated::enqueue_many([(); 3]).await.unwrap();
    rated_by_group::enqueue_many([7, 7, 8]).await.unwrap();
    let began = t.now();
    t.drain().await.assert_ran::<rated>(1).assert_ran::<rated_by_group>(2);

    t.advance("59s").await;
    t.drain().await.assert_nothing_ran();
    t.run_to_end().await.assert_all_succeeded().assert_ran::<rated>(2).assert_ran::<rated_by_group>(1);
    assert_eq!(t.now().since(began), Duration::from_secs(120));
}

#[dtq::test]
async fn a_call_chooses_the_limits_that_its_group_shares(t: &TestApp) {
    for (tenant, plan) in [(7, FREE_PLAN), (8, PAID_PLAN)] {
        summarize::enqueue_many([tenant; 2]).queue(plan).await.unwrap();
        translate::enqueue_many([tenant; 2]).queue(plan).await.unwrap();
    }
    assert_eq!(t.drain().await.attempts().len(), 1 + 3);
}

static HAS_UPGRADED: AtomicBool = AtomicBool::new(false);

#[dtq::task(unique = "{tenant}")]
async fn digest(tenant: u32, _version: u32) -> Result<(), TaskError> {
    let plan = if HAS_UPGRADED.load(Ordering::Relaxed) { PAID_PLAN } else { FREE_PLAN };
    summarize::enqueue(tenant).queue(plan).await?;
    Ok(())
}

#[dtq::task]
async fn daily_digest(tenant: u32) -> Result<(), TaskError> {
    digest::enqueue(tenant, 0).await?;
    Ok(())
}

#[dtq::test]
async fn a_tenant_that_changes_its_plan_keeps_one_unique_task_and_one_schedule(t: &TestApp) {
    let daily = |call| NewSchedule::new("tenant-7", Recurrence::cron("0 7 * * *", "UTC").unwrap(), &call);
    let schedules = t.client().schedules();
    schedules.set(daily(daily_digest::enqueue(7)).unwrap()).await.unwrap();
    let waiting = digest::enqueue(7, 1).await.unwrap();

    HAS_UPGRADED.store(true, Ordering::Relaxed);
    for refused in [
        digest::enqueue(7, 2).queue(PAID_PLAN).await.unwrap_err().to_string(),
        summarize::enqueue(7).unique("7").queue(PAID_PLAN).await.unwrap_err().to_string(),
        daily(daily_digest::enqueue(7).queue(PAID_PLAN)).unwrap_err().to_string(),
    ] {
        assert!(refused.contains("enqueue its work in the other queue"), "{refused}");
    }
    assert_eq!(digest::enqueue(7, 2).await.unwrap().id(), waiting.id());
    schedules.set(daily(daily_digest::enqueue(7)).unwrap()).await.unwrap();
    assert_eq!(schedules.list().await.unwrap().len(), 1);

    t.drain().await.assert_ran::<digest>(1).assert_ran::<summarize>(1);
    assert_eq!(t.client().queue(PAID_PLAN.name).stats().await.unwrap().succeeded, 1);
}

#[dtq::task(idempotency_key = "{tenant}")]
async fn invoice(tenant: u32) {
    let _ = tenant;
}

#[dtq::task(idempotency_key = "{tenant}")]
async fn summarize_once(flow: &Flow, tenant: u32, plan: String) -> Result<u32, TaskError> {
    Ok(flow.run(summarize::enqueue(tenant).queue(plan)).await?)
}

#[dtq::test]
async fn the_idempotency_key_of_a_task_holds_across_plans(t: &TestApp) {
    let refused = invoice::enqueue(7).queue(PAID_PLAN).await.unwrap_err().to_string();
    assert!(refused.contains("move the key to a workflow"), "{refused}");

    summarize_once::enqueue(7, FREE_PLAN.name.into()).await.unwrap();
    let _ = t.drain().await;
    let again = summarize_once::enqueue(7, PAID_PLAN.name.into()).await;
    assert!(matches!(again, Err(EnqueueError::OtherArguments { .. })), "{again:?}");
    assert_eq!(t.client().queue(FREE_PLAN.name).stats().await.unwrap().succeeded, 1);
    assert_eq!(t.client().queue(PAID_PLAN.name).stats().await.unwrap().succeeded, 0);
}

#[dtq::test]
async fn groups_are_served_round_robin_within_the_concurrency_limit(t: &TestApp) {
    one_at_a_time::enqueue_many([7, 7, 7, 8, 8]).await.unwrap();
    assert_eq!(t.drain().await.results::<one_at_a_time>(), [7, 8, 7, 8, 7]);
}

#[dtq::test]
async fn a_declared_task_can_be_mocked_without_an_implementation(t: &TestApp) {
    t.mock::<only_declared>(|call| Ok(call.token.expose().len()));
    calls_declared::enqueue().meta("request", "r1").await.unwrap();
    assert_eq!(t.run_to_end().await.results::<only_declared>(), [3]);
    let call = t.assert_enqueued::<only_declared>(|call| call.token.expose() == "abc");
    assert_eq!(call.metadata.get("request"), Some("r1"));
}

#[dtq::test]
async fn a_declared_task_without_a_mock_fails_with_the_remedy(t: &TestApp) {
    only_declared::enqueue(Secret::new("abc".into())).await.unwrap();
    let report = t.drain().await.to_string();
    assert!(report.contains("mock it in a test") && report.contains("[redacted]"), "{report}");
}

#[dtq::test]
#[should_panic(expected = "2 tasks still queued or waiting")]
async fn tasks_that_a_rate_holds_back_have_not_succeeded(t: &TestApp) {
    rated::enqueue_many([(); 3]).await.unwrap();
    t.drain().await.assert_all_succeeded();
}
