//! Rows keep their time and their place.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq_tests::{Probe, TIMEOUT, World, eventually, on_all_stores};

use crate::fixture::Fixture;

const HOUR: Duration = Duration::from_secs(3600);

const NUMBER: Signal<u32> = Signal::new("number");

/// Returns the numbers that arrive within an hour.
#[dtq::task(idempotency_key = "{id}")]
async fn collect(flow: &Flow, id: u32, wanted: usize) -> Vec<u32> {
    let mut deadline = flow.sleep(HOUR).named(id.to_string());
    let mut numbers = Vec::new();
    while numbers.len() < wanted {
        dtq::select! {
            number = flow.signal(NUMBER) => numbers.push(number),
            () = &mut deadline => break,
        }
    }
    numbers
}

async fn commit_signals(fixture: &Fixture<'_>, key: &str, numbers: impl IntoIterator<Item = u32>) {
    let mut tx = fixture.db.begin().await;
    for number in numbers {
        collect::by_key(key).on(&fixture.client).signal(NUMBER, number).via_outbox(&mut tx).await.unwrap();
    }
    tx.commit().await.unwrap();
}

async fn a_signal_counts_from_its_insert(w: &World) {
    let fixture = Fixture::new(w).await;
    let worker = fixture.worker().await;
    let handle = collect::enqueue(1, 999).on(&fixture.client).await.unwrap();
    eventually("it waits", || async { (w.status(handle.id()).await == Status::Waiting).then_some(()) }).await;
    worker.stop().await;

    // The relay needs several rounds for them, while the deadline is already due.
    commit_signals(&fixture, "1", 0..400).await;
    w.advance(2 * HOUR);
    fixture.db.age_rows(2 * HOUR).await;
    commit_signals(&fixture, "1", [400]).await;
    let worker = fixture.worker().await;
    // The deadline is checked again after a pause, and the clock of the SQLite store moves only when it is advanced.
    let has_finished = || async {
        w.advance(Duration::from_millis(100));
        w.status(handle.id()).await.is_terminal().then_some(())
    };
    eventually("the deadline wins", has_finished).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), Vec::from_iter(0..400));
    worker.stop().await;
}

async fn a_signal_without_a_workflow_expires_visibly(w: &World) {
    let fixture = Fixture::new(w).await;
    commit_signals(&fixture, "1", [1]).await;
    fixture.relay().await;
    // No relay sees this one before the workflow starts.
    commit_signals(&fixture, "1", [2]).await;
    fixture.db.age_rows(HOUR).await;

    let handle = collect::enqueue(1, 1).on(&fixture.client).await.unwrap();
    commit_signals(&fixture, "1", [3]).await;
    let worker = fixture.worker().await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), [3]);
    let expired = || async { fixture.db.errors().await.iter().filter(|error| error.contains("has expired")).count() };
    eventually("both rows have expired", || async { (expired().await == 2).then_some(()) }).await;

    fixture.db.age_rows(7 * 24 * HOUR).await;
    fixture.db.make_due().await;
    eventually("they are deleted", || async { (expired().await == 0).then_some(()) }).await;
    worker.stop().await;
}

async fn an_outage_of_the_relay_makes_no_signal_expire(w: &World) {
    let fixture = Fixture::new(w).await;
    commit_signals(&fixture, "1", [1]).await;
    fixture.relay().await;
    let direct = collect::enqueue(1, 1).on(&fixture.client).await.unwrap();
    // Most of these signals are read after their workflow was enqueued.
    fixture.commit(collect::enqueue(2, 400)).await;
    commit_signals(&fixture, "2", 0..400).await;
    w.advance(HOUR / 2);
    fixture.db.age_rows(HOUR / 2).await;
    fixture.db.make_due().await;
    fixture.relay().await;

    let worker = fixture.worker().await;
    assert_eq!(direct.result(TIMEOUT).await.unwrap(), [1]);
    assert_eq!(collect::by_key("2").on(&fixture.client).result(TIMEOUT).await.unwrap(), Vec::from_iter(0..400));
    worker.stop().await;
}

async fn signals_beyond_the_unread_limit_keep_their_order(w: &World) {
    let fixture = Fixture::new(w).await;
    let handle = collect::enqueue(1, 1601).on(&fixture.client).await.unwrap();
    commit_signals(&fixture, "1", 0..1600).await;
    fixture.relay().await;
    assert_eq!(fixture.db.errors().await.len(), 600);

    // The workflow has room again before the failing rows are due.
    fixture.db.execute(&format!("UPDATE dtq_outbox SET due_at = {}", fixture.db.choose("'infinity'", "1e12"))).await;
    let worker = fixture.worker().await;
    eventually("it waits", || async { (w.status(handle.id()).await == Status::Waiting).then_some(()) }).await;
    let mut tx = fixture.db.begin().await;
    handle.signal(NUMBER, 1600).via_outbox(&mut tx).await.unwrap();
    tx.commit().await.unwrap();
    fixture.db.relayed().await;

    fixture.db.make_due().await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), Vec::from_iter(0..=1600));
    worker.stop().await;
}

#[dtq::task(group = "account-{account}", ordered(on_dead_letter = "hold"))]
async fn book(#[state] probe: &Probe, account: u32, cents: u32) {
    probe.note(format!("{account}: {cents}"));
}

#[dtq::task(unique = "{page}")]
async fn render(page: u32, version: u32) -> (u32, u32) {
    (page, version)
}

async fn a_replacement_waits_for_the_invalid_row_that_it_replaces(w: &World) {
    let fixture = Fixture::new(w).await;
    fixture.db.insert_row("default", "render", r#"{"page":7,"version":"one"}"#, "{}").await;
    fixture.commit(render::enqueue(7, 2)).await;
    fixture.relay().await;
    assert!(fixture.db.errors().await[1].contains("it waits for row"));
}

async fn an_ordered_group_waits_for_its_invalid_row(w: &World) {
    let fixture = Fixture::new(w).await;
    fixture.db.insert_row("default", "book", r#"{"account":7,"cents":"one"}"#, "{}").await;
    fixture.db.insert_row("default", "book", r#"{"account":7,"cents":2}"#, "{}").await;
    fixture.relay().await;
    fixture.commit(book::enqueue(7, 3)).await;
    fixture.commit(book::enqueue(8, 1)).await;
    let worker = fixture.worker().await;
    fixture.probe.wait_for("8: 1", 1).await;
    fixture.db.relayed().await;
    let errors = fixture.db.errors().await;
    assert_eq!(errors.iter().filter(|error| error.contains("it waits for row")).count(), 2, "{errors:?}");

    fixture.db.execute(r#"UPDATE dtq_outbox SET payload = replace(payload, '"one"', '1')"#).await;
    fixture.probe.wait_for("7: 3", 1).await;
    assert_eq!(fixture.probe.notes(), ["8: 1", "7: 1", "7: 2", "7: 3"]);
    worker.stop().await;
}

async fn the_newest_call_wins_by_either_route(w: &World) {
    let fixture = Fixture::new(w).await;
    let direct = async |page, version| render::enqueue(page, version).on(&fixture.client).await.unwrap();
    // A row that is written in SQL has only its time.
    fixture.db.insert_row("default", "render", r#"{"page":0,"version":1}"#, "{}").await;
    w.advance(HOUR);
    fixture.db.age_rows(HOUR).await;
    fixture.commit(render::enqueue(1, 1)).await;
    let handles = [direct(0, 2).await, direct(1, 2).await, direct(2, 1).await];
    fixture.commit(render::enqueue(2, 2)).await;
    fixture.relay().await;

    let worker = fixture.worker().await;
    for (page, handle) in (0..).zip(handles) {
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), (page, 2));
    }
    worker.stop().await;
}

async fn a_relay_accepts_the_delay_that_the_producer_has_accepted(w: &World) {
    let fixture = Fixture::new(w).await;
    let delay = 1000 * 24 * HOUR;
    let producer = fixture.client.clone().with_limits(dtq::ClientLimits::new().max_delay(delay));
    let mut tx = fixture.db.begin().await;
    render::enqueue(1, 1).delay(delay).on(&producer).via_outbox(&mut tx).await.unwrap();
    tx.commit().await.unwrap();
    fixture.relay().await;
    assert_eq!(w.stats().await.delayed, 1);
}

async fn a_row_with_an_unknown_policy_field_waits_for_a_newer_relay(w: &World) {
    let fixture = Fixture::new(w).await;
    fixture.commit(render::enqueue(1, 1)).await;
    fixture.db.execute(r#"UPDATE dtq_outbox SET options = replace(options, '"policy":{', '"policy":{"new":1,')"#).await;
    fixture.relay().await;
    assert!(fixture.db.errors().await[0].contains("unknown field `new`"));
}

on_all_stores! {
    the_newest_call_wins_by_either_route,
    a_relay_accepts_the_delay_that_the_producer_has_accepted,
    a_row_with_an_unknown_policy_field_waits_for_a_newer_relay,
    a_signal_counts_from_its_insert,
    a_signal_without_a_workflow_expires_visibly,
    an_outage_of_the_relay_makes_no_signal_expire,
    a_replacement_waits_for_the_invalid_row_that_it_replaces,
    signals_beyond_the_unread_limit_keep_their_order,
    an_ordered_group_waits_for_its_invalid_row,
}
