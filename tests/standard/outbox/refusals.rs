//! What an outbox refuses, and the remedy for each case.

use std::time::{Duration, SystemTime};

use dtq::prelude::*;
use dtq::types::{Status, UniqueMode};
use dtq::{SignalError, Worker};
use dtq_tests::{DEFAULT, Probe, TIMEOUT, WorkerFixture, World, on_all_stores};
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
        (approve::enqueue(7, "ann".into()).at(SystemTime::now() + 2 * HOUR).ttl(HOUR).via_outbox(&mut tx).await, "at"),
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
        ("approve", r#"{"id": 7, "by": "ann"}"#, r#"{"at": "2999-01-01T00:00:00Z", "ttl": "1h"}"#, "raise the `ttl`"),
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

const DECIDED: Signal<()> = Signal::new("decided");
/// The first decision stands.
const DECIDE: &str = "UPDATE reviews SET outcome = coalesce(outcome, $1) WHERE id = $2 RETURNING outcome";

/// Returns the outcome, and whether the signal came before the timer.
#[dtq::task(idempotency_key = "{id}")]
async fn review(flow: &Flow, id: i64) -> Result<(String, bool), TaskError> {
    let was_woken = dtq::select! {
        () = flow.signal(DECIDED) => true,
        () = flow.sleep(HOUR) => false,
    };
    Ok((flow.run(close_review::enqueue(id)).await?, was_woken))
}

#[dtq::task]
async fn close_review(#[state] db: &AnyPool, id: i64) -> Result<String, TaskError> {
    let outcome: Vec<String> = sqlx::query_scalar(DECIDE).bind("lapsed").bind(id).fetch_all(db).await?;
    Ok(outcome.concat())
}

#[dtq::task(retention = "1d")]
async fn wake_review(id: i64) -> Result<(), TaskError> {
    match review::by_key(id.to_string()).signal(DECIDED, ()).await {
        Err(SignalError::Finished { .. }) => Ok(()),
        result => Ok(result?),
    }
}

async fn the_database_decides_between_an_approval_and_a_timer(w: &World) {
    let f = Fixture::new(w).await;
    f.db.execute("CREATE TABLE reviews (id bigint, outcome text); INSERT INTO reviews (id) VALUES (0), (1), (2)").await;
    let approve = async |id: i64| {
        let mut tx = f.db.begin().await;
        let outcome: Vec<String> =
            sqlx::query_scalar(DECIDE).bind("approved").bind(id).fetch_all(&mut *tx).await.unwrap();
        wake_review::enqueue(id).on(&f.client).via_outbox(&mut tx).await.unwrap();
        tx.commit().await.unwrap();
        outcome.concat()
    };
    let reviews = review::enqueue_many([0, 1, 2]).on(&f.client).await.unwrap();
    let worker = f.worker().await;
    assert_eq!(approve(0).await, "approved");
    assert_eq!(reviews[0].result(TIMEOUT).await.unwrap(), ("approved".into(), true));
    worker.idle().await;
    worker.stop().await;

    // This approval is in time, but the workers are down. The first one to return has no relay.
    assert_eq!(approve(1).await, "approved");
    w.advance(2 * HOUR);
    let mut app = App::new();
    app.state(f.probe.clone()).state(f.db.pool.clone());
    let worker = Worker::new(f.client.clone(), app, WorkerFixture::config()).unwrap().start().await.unwrap();
    assert_eq!(reviews[1].result(TIMEOUT).await.unwrap(), ("approved".into(), false));
    assert_eq!(reviews[2].result(TIMEOUT).await.unwrap(), ("lapsed".into(), false));
    assert_eq!(approve(2).await, "lapsed");

    f.relay().await;
    worker.idle().await;
    worker.stop().await;
    let senders = f.records::<wake_review>().await;
    assert_eq!(Vec::from_iter(senders.iter().map(|sender| sender.status)), [Status::Succeeded; 3]);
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
    the_database_decides_between_an_approval_and_a_timer,
    a_unique_task_reads_the_latest_changes_in_order,
}
