//! What an outbox refuses, and the remedy for each case.

use std::time::Duration;

use dtq::SignalError;
use dtq::prelude::*;
use dtq::types::UniqueMode;
use dtq_tests::{DEFAULT, Probe, TIMEOUT, World, on_all_stores};
use sqlx::AnyPool;

use crate::fixture::Fixture;
use crate::tasks::{APPROVED, order, refresh};

const HOUR: Duration = Duration::from_secs(3600);

#[dtq::task(group = "{account}", ordered)]
async fn book(account: u32, cents: u32) {
    let _ = (account, cents);
}

#[dtq::task(unique = "{page}")]
async fn render(page: u32, version: u32) {
    let _ = (page, version);
}

#[dtq::task(unique = "{page}")]
async fn publish(page: serde_json::Value) {
    let _ = page;
}

#[dtq::task(unique)]
async fn render_version(page: u32, version: u32) {
    let _ = (page, version);
}

#[dtq::task(unique(key = "{user}", until = "finished"))]
async fn export(user: u32, format: String) {
    let _ = (user, format);
}

async fn a_refused_call_inserts_nothing(w: &World) {
    let f = Fixture::new(w).await;
    let mut tx = f.db.begin().await;
    let refusals = [
        (book::enqueue(7, 1).via_outbox(&mut tx).await, "ordered"),
        (book::enqueue_many([(7, 1)]).via_outbox(&mut tx).await, "ordered"),
        (render::enqueue(7, 1).via_outbox(&mut tx).await, "unique"),
        (render::enqueue(7, 1).unique_mode(UniqueMode::debounce(HOUR)).via_outbox(&mut tx).await, "debounce"),
        (refresh::enqueue(7).group("own").via_outbox(&mut tx).await, "group"),
        (publish::enqueue(serde_json::json!({ "id": 7 })).via_outbox(&mut tx).await, "unique"),
        (refresh::enqueue(7).unique("own").via_outbox(&mut tx).await, "unique"),
        (export::enqueue(7, "csv".into()).unique_mode(UniqueMode::Latest).via_outbox(&mut tx).await, "unique"),
        (export::enqueue(7, "csv".into()).ttl(HOUR).via_outbox(&mut tx).await, "ttl"),
        (refresh::enqueue(7).ttl(HOUR).via_outbox(&mut tx).await, "ttl"),
    ];
    for (result, refused) in refusals {
        assert!(matches!(result, Err(EnqueueError::Invalid { option, .. }) if option == refused), "{result:?}");
    }

    refresh::enqueue(7).via_outbox(&mut tx).await.unwrap();
    render_version::enqueue(7, 1).via_outbox(&mut tx).await.unwrap();
    export::enqueue(7, "csv".into()).via_outbox(&mut tx).await.unwrap();
    tx.commit().await.unwrap();
    f.relay().await;
    assert_eq!((f.db.rows().await, w.stats().await.queued), (3, 3));
}

async fn a_refused_row_fails_with_its_remedy(w: &World) {
    let f = Fixture::new(w).await;
    let rows = [
        ("approved", r#""ada""#, r#"{"workflow": "order", "workflow_key": "17"}"#, "a task that sends the signal"),
        ("book", r#"{"account": 7, "cents": 1}"#, "{}", "a `unique` task that applies them in order"),
        ("render", r#"{"page": 7, "version": 1}"#, "{}", "only the arguments that the key"),
        ("refresh", r#"{"page": 7}"#, r#"{"unique": "own"}"#, "remove this option from the call"),
        ("refresh", r#"{"page": 7}"#, r#"{"group": "own"}"#, "set it in the task's attribute"),
        ("export", r#"{"user": 7, "format": "csv"}"#, r#"{"ttl": "1h"}"#, "leave out this option"),
    ];
    for (task, payload, options, _) in rows {
        f.db.insert_row(DEFAULT, task, payload, options).await;
    }
    f.db.insert_row(DEFAULT, "refresh", r#"{"page": 7}"#, "{}").await;
    f.relay().await;

    let errors = f.db.errors().await;
    assert_eq!((errors.len(), w.stats().await.unfinished()), (rows.len(), 1), "{errors:#?}");
    for (error, (.., remedy)) in errors.iter().zip(rows) {
        assert!(error.contains(remedy), "{remedy:?} is not in {error}");
    }
}

#[dtq::task]
async fn approve(id: u64, by: String) -> Result<(), TaskError> {
    match order::by_key(id.to_string()).signal(APPROVED, by).await {
        Err(SignalError::Finished { .. }) => Ok(()),
        result => Ok(result?),
    }
}

async fn a_task_sends_the_signal_of_a_transaction(w: &World) {
    let f = Fixture::new(w).await;
    let mut tx = f.db.begin().await;
    order::enqueue(17).via_outbox(&mut tx).await.unwrap();
    approve::enqueue_many([(17, "ada".to_owned()), (17, "ada".to_owned())]).via_outbox(&mut tx).await.unwrap();
    tx.commit().await.unwrap();

    let worker = f.worker().await;
    let handle = f.client.handle::<String>(f.record::<order>().await.id);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "17: ada, ada");
    worker.stop().await;
}

/// Applies the bookings of an account in order.
#[dtq::task(unique = "{account}")]
async fn book_pending(#[state] probe: &Probe, #[state] db: &AnyPool, account: i64) -> Result<(), TaskError> {
    let select = "SELECT number FROM bookings WHERE account = $1 ORDER BY number";
    for number in sqlx::query_scalar::<_, i64>(select).bind(account).fetch_all(db).await? {
        probe.note(number.to_string());
        sqlx::query("DELETE FROM bookings WHERE number = $1").bind(number).execute(db).await?;
    }
    Ok(())
}

async fn a_unique_task_reads_the_latest_changes_in_order(w: &World) {
    let f = Fixture::new(w).await;
    f.db.execute("CREATE TABLE bookings (account bigint, number bigint)").await;
    let worker = f.worker().await;
    for number in 0..20_i64 {
        let mut tx = f.db.begin().await;
        sqlx::query("INSERT INTO bookings VALUES (7, $1)").bind(number).execute(&mut *tx).await.unwrap();
        book_pending::enqueue(7).on(&f.client).via_outbox(&mut tx).await.unwrap();
        tx.commit().await.unwrap();
    }
    f.probe.wait_for("19", 1).await;
    assert_eq!(f.probe.notes(), Vec::from_iter((0..20).map(|number| number.to_string())));
    worker.stop().await;
}

on_all_stores! {
    a_refused_call_inserts_nothing,
    a_refused_row_fails_with_its_remedy,
    a_task_sends_the_signal_of_a_transaction,
    a_unique_task_reads_the_latest_changes_in_order,
}
