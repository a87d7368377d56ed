//! The periods of scheduled runs, on a clock with a fixed date.

use dtq::prelude::*;

#[dtq::task(cron = "0 0 * * *", tz = "Europe/Berlin", queue = "periods")]
async fn invoices(ctx: &Context) -> Result<String, TaskError> {
    Ok(ctx.period()?.to_string())
}

#[dtq::test]
async fn each_day_is_one_period_even_if_the_clocks_change(t: &TestApp) {
    t.start_at("2027-03-27T12:00:00Z").start_schedules().await;
    t.advance("2d").await;
    let mut periods = t.drain().await.results::<invoices>();
    periods.sort();
    assert_eq!(
        periods,
        ["2027-03-26T23:00:00.000Z/2027-03-27T23:00:00.000Z", "2027-03-27T23:00:00.000Z/2027-03-28T22:00:00.000Z"]
    );
}

#[dtq::test]
async fn a_task_that_is_enqueued_by_hand_has_no_period(t: &TestApp) {
    let handle = invoices::enqueue().await.unwrap();
    t.drain().await.assert_ran::<invoices>(1);
    let error = handle.result(std::time::Duration::ZERO).await.unwrap_err();
    assert!(error.to_string().contains("schedule backfill"), "{error}");
}
