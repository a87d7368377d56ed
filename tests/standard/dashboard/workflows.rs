//! The page of a workflow, and what the overview says about workflows.

use dtq::prelude::*;
use dtq::types::Status;
use dtq_tests::{WorkerFixture, info, on_all_stores, task, with};
use futures_util::future::join_all;

use super::problems::{findings, problems};
use super::*;
use crate::sample_workflows::{APPROVED, block, order_with_unreadable_signal, run_until, sample_charge, started_order};

/// Runs steps at the same time, of which one fails.
#[dtq::task]
async fn dashboard_import(flow: &Flow, steps: u32) {
    join_all((0..steps).map(|step| flow.run(sample_charge::enqueue(if step == 70 { 100 } else { 1 })))).await;
}

#[dtq::task]
async fn dashboard_bill(flow: &Flow, order: u32) -> Result<String, TaskError> {
    Ok(flow.run(sample_charge::enqueue(order).queue("billing")).await?)
}

/// Hides the error of its step, which is a workflow.
#[dtq::task]
async fn dashboard_renew(flow: &Flow, order: u32) -> Result<String, TaskError> {
    flow.run(dashboard_bill::enqueue(order)).await.map_err(|_| "not renewed".into())
}

#[dtq::task]
async fn dashboard_charge_or_invoice(flow: &Flow, order: u32) -> String {
    flow.run(sample_charge::enqueue(order)).await.unwrap_or_else(|_| "invoice".into())
}

pub(super) fn path(id: &TaskId) -> String {
    format!("/task?id={id}")
}

/// Returns the rows of the history, without those that add details.
fn rows(page: &Page) -> Vec<String> {
    let table = between(&page.html, "<div class=\"history\">", "</table>").next().expect("a history");
    between(table, "<tr class", "</tr>").filter(|row| !row.contains("colspan=\"8\"")).map(text).collect()
}

async fn the_page_shows_steps_timers_and_signals(w: &World) {
    let order = started_order(w, 7).await;
    let page = open(w, &path(order.id())).await;
    let waiting = rows(&page);
    assert!(waiting[0].starts_with("sample_charge") && waiting[0].ends_with("\"receipt-7\""), "{waiting:?}");
    assert!(waiting[1].starts_with("timer") && waiting[1].contains("waiting until"), "{waiting:?}");
    assert!(waiting[2].starts_with("signal approved") && waiting.len() == 4, "{waiting:?}");
    let step = page.shows(r#"{"order":7}"#).follow("sample_charge").await;
    step.shows("sample_charge succeeded").follow("sample_order").await.has("Waits for", "signal approved");

    assert_eq!(page.press("Send", &[("value", "ann")]).await.shows("not valid JSON").status, 422);
    assert_eq!(page.press("Send", &[("value", "17")]).await.shows("does not have the type").status, 422);
    order.signal(Signal::new("approved"), 17).await.unwrap();
    page.press("Send", &[("value", "\"ann-from-sales\"")]).await.shows("unread \"ann-from-sales\"");
    run_until(w, order.id(), "succeeded").await;
    open(w, &path(order.id()))
        .await
        .shows("received \"ann-from-sales\"")
        .shows("abandoned")
        .shows("skipped (unreadable) 17");
    assert_eq!(page.press("Send", &[]).await.shows("has ended as succeeded").status, 409);
}

async fn readers_see_no_result_no_signal_value_and_no_key(w: &World) {
    let order = started_order(w, 7).await;
    let reader = site(w, Role::Read);
    open(w, "/tasks").await.shows("order-7 waiting for");
    assert!(!get(&reader, "/tasks").await.shows("waiting for").html.contains("order-7"));

    order.signal(APPROVED, "ann-from-sales".into()).await.unwrap();
    let page = get(&reader, &path(order.id())).await;
    page.shows("sample_charge").shows("unread");
    for secret in ["receipt-7", "ann-from-sales", "order-7", "Send signal"] {
        assert!(!page.html.contains(secret), "{secret}");
    }
}

async fn a_long_history_is_folded_around_its_failure(w: &World) {
    let import = dashboard_import::enqueue(160).on(&w.client()).await.unwrap();
    run_until(w, import.id(), "succeeded").await;
    let page = open(w, &path(import.id())).await;
    let folded = rows(&page);
    let starts = ["1–50", "51–70", "sample_charge", "72–100", "101–150", "151–157", "sample", "sample", "sample"];
    assert!(
        folded.len() == starts.len() && folded.iter().zip(starts).all(|(row, start)| row.starts_with(start)),
        "{folded:?}"
    );
    assert!(folded[0].ends_with("50 sample_charge") && folded[2].ends_with("card 100 was declined"), "{folded:?}");

    let part = page.follow("101–150").await;
    assert_eq!(rows(part.shows("Events 101–150 of 160")).len(), 50);
    assert_eq!(rows(&part.follow("Later").await).len(), 10);
    part.follow("Earlier").await.shows("Events 51–100").shows("card 100 was declined");
    assert_eq!(rows(&open(w, &format!("{}&from=900&to=0", path(import.id()))).await), folded);
}

pub(super) const FORCE: &str = "Force requeue";

async fn a_dead_letter_gets_a_signal_and_is_restarted(w: &World) {
    let order = started_order(w, 100).await;
    let page = open(w, &path(order.id())).await;
    let step = page.follow("sample_charge").await;
    assert!(!step.html.contains("Requeue"), "a step is repeated by its workflow");
    step.follow("Open workflow").await.shows("sample_order failed permanently");

    page.press("Send", &[("signal", "approved"), ("value", "\"ann\"")]).await.shows("unread \"ann\"");
    let question = page.press("Restart workflow", &[]).await;
    question.shows("already started sample_charge").press(FORCE, &[]).await.shows("sample_order is queued.");
    let export = serde_json::to_string(&w.client().export_history(order.id()).await.unwrap()).unwrap();
    assert!(export.contains(r#""restart":true"#), "{export}");
}

async fn the_overview_leads_to_an_unreadable_signal(w: &World) {
    let id = order_with_unreadable_signal(w).await;
    open(w, "/overview").await.follow(&id.to_string()).await.press("Drop signals", &[]).await;
    run_until(w, &id, "approved").await;
    open(w, &path(&id)).await.shows("dropped the unreadable signal");
}

async fn a_cancellation_is_requested_and_then_forced(w: &World) {
    let order = started_order(w, 7).await;
    open(w, &path(order.id())).await.shows("undoes sample_charge: pending");
    assert_eq!(open(w, "/tasks").await.press("Cancel all", &[]).await.headline(), "Cancellation requested for 1.");
    run_until(w, order.id(), "the compensation").await;
    open(w, "/tasks").await.shows("order-7 cancellation requested");

    open(w, &path(order.id())).await.shows("sample_order is being cancelled.").press("Force cancellation", &[]).await;
    run_until(w, order.id(), "cancelled").await;
}

async fn a_workflow_is_reported_if_it_stays_blocked(w: &World) {
    started_order(w, 7).await;
    w.heartbeat(info("w1"), ALIVE).await;
    let id = w.enqueue(task("fulfill").workflow()).await;
    for _ in 0..5 {
        block(w, Duration::ZERO).await;
    }
    count_attempts(w, "default", 0, 5).await;
    assert_eq!(problems(w).await, [""; 0], "the quick retries may reach another version");

    block(w, HOUR).await;
    assert_eq!(problems(w).await, ["1 workflow is blocked in default."]);
    let page = open(w, "/").await;
    page.shows("the history has the step charge").shows("tasks --check");
    let list = page.follow("Open tasks").await;
    list.follow("fulfill").await.shows("fulfill is blocked.").shows(&id.to_string());
}

async fn a_step_that_no_worker_knows_is_reported(w: &World) {
    let bill = dashboard_bill::enqueue(1).on(&w.client()).await.unwrap();
    run_until(w, bill.id(), "waiting").await;
    let queues = vec![queue("default"), queue("billing")];
    w.heartbeat(with!(info("old"), queues = queues, tasks = vec!["dashboard_bill".into()]), ALIVE).await;
    assert_eq!(problems(w).await, ["No worker can run sample_charge in billing."]);
    open(w, "/").await.has("Workflow steps", "1");
}

/// Lets six workflows fail because of a step in another queue, in the only version that ever ran.
async fn fail_renewals(w: &World) {
    let fixture = WorkerFixture::new(w);
    let config = WorkerFixture::config().queues([queue("default"), queue("billing")]).version("1.0.0");
    let worker = fixture.worker_with(config).await;
    for order in 100..106 {
        let renewal = dashboard_renew::enqueue(order).on(&fixture.client).await.unwrap();
        fixture.reaches(&renewal, Status::DeadLettered).await;
    }
    worker.stop().await;
}

async fn failed_steps_show_their_error_and_lead_to_their_workflows(w: &World) {
    fail_renewals(w).await;
    let page = open(w, "/queue?name=billing").await;
    page.has("Task", "sample_charge").has("Failed", "6").shows("was declined").shows("Time share");
    let doctor = open(w, "/api/v1/doctor").await.html;
    assert!(
        doctor.contains("was declined")
            && doctor.contains("any workflows that have failed")
            && !doctor.contains("roll "),
        "{doctor}"
    );

    w.advance(10 * MINUTE);
    open(w, "/failures").await.shows("was declined");
    let page = open(w, "/").await;
    page.shows("6 dead letters are left in default.").shows("not renewed");
    assert_eq!(page.press("Requeue 6", &[]).await.headline(), "6 requeued.");
    assert_eq!(problems(w).await, ["No worker is serving default."]);
}

async fn a_failing_step_is_explained_in_a_busy_queue(w: &World) {
    fail_renewals(w).await;
    let others = Measurement::Counts([("other".into(), with!(AttemptCounts::default(), succeeded = 500))].into());
    w.store().add_to_series(&queue("billing"), others).await.unwrap();
    let page = open(w, "/queue?name=billing").await;
    page.shows("sample_charge is failing in billing.").shows("was declined");
    assert_eq!(open(w, "/failures").await.press("Requeue 6", &[]).await.headline(), "6 requeued.");
}

async fn failed_steps_that_their_workflows_handle_need_no_attention_until_all_fail(w: &World) {
    let fixture = WorkerFixture::new(w);
    let pay = async |orders: std::ops::Range<u32>| {
        let worker = fixture.worker().await;
        for order in orders {
            let payment = dashboard_charge_or_invoice::enqueue(order).on(&fixture.client).await.unwrap();
            fixture.reaches(&payment, Status::Succeeded).await;
        }
        worker.stop().await;
    };
    pay(100..105).await;
    let note = "5 failed steps have been handled in default.";
    assert_eq!(findings(w).await, [("note", note.to_owned())]);
    open(w, "/failures").await.shows("handled in default").has("Failed", "5");
    pay(105..112).await;
    assert_eq!(problems(w).await, ["sample_charge is failing in default."]);
}

async fn the_version_that_only_ended_a_workflow_is_not_named_for_its_failed_step(w: &World) {
    let fixture = WorkerFixture::new(w);
    let start = |name, version| fixture.worker_with(WorkerFixture::config().queues([queue(name)]).version(version));
    let broken = start("billing", "broken").await;
    let healthy = start("default", "healthy").await;
    for order in 100..106 {
        let bill = dashboard_bill::enqueue(order).on(&fixture.client).await.unwrap();
        fixture.reaches(&bill, Status::DeadLettered).await;
    }
    tokio::join!(broken.stop(), healthy.stop());
    let page = open(w, "/failures").await;
    page.has("Task", "dashboard_bill").has("Version", "broken");
    assert!(!page.html.contains("healthy"), "{}", text(&page.html));
}

#[dtq::task(inline, backoff = fixed("0s"))]
async fn dashboard_flaky(ctx: &Context) -> Result<(), TaskError> {
    if ctx.attempt() == 1 { Err("not yet".into()) } else { Ok(()) }
}

#[dtq::task]
async fn dashboard_patient(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(dashboard_flaky::enqueue()).await?)
}

async fn an_inline_step_shows_its_outcome_after_a_retry(w: &World) {
    let id = dashboard_patient::enqueue().on(&w.client()).await.unwrap().id().clone();
    run_until(w, &id, "succeeded").await;
    let page = open(w, &path(&id)).await;
    assert!(!page.shows("not yet").html.contains("retrying"), "{:?}", rows(&page));
}

async fn the_time_as_a_dead_letter_counts_for_no_step(w: &World) {
    let id = started_order(w, 100).await.id().clone();
    w.advance(9 * HOUR);
    open(w, &path(&id)).await.press("Requeue", &[]).await;
    w.advance(MINUTE);
    run_until(w, &id, "dead_lettered").await;
    let rows = rows(&open(w, &path(&id)).await);
    assert!(rows.iter().any(|row| row.contains("requeue")) && !rows.concat().contains("9 h"), "{rows:?}");
}

on_all_stores! {
    an_inline_step_shows_its_outcome_after_a_retry,
    the_time_as_a_dead_letter_counts_for_no_step,
    failed_steps_that_their_workflows_handle_need_no_attention_until_all_fail,
    the_version_that_only_ended_a_workflow_is_not_named_for_its_failed_step,
    the_page_shows_steps_timers_and_signals,
    readers_see_no_result_no_signal_value_and_no_key,
    a_long_history_is_folded_around_its_failure,
    a_dead_letter_gets_a_signal_and_is_restarted,
    the_overview_leads_to_an_unreadable_signal,
    a_cancellation_is_requested_and_then_forced,
    a_workflow_is_reported_if_it_stays_blocked,
    a_step_that_no_worker_knows_is_reported,
    failed_steps_show_their_error_and_lead_to_their_workflows,
    a_failing_step_is_explained_in_a_busy_queue,
}
