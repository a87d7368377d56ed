//! `first_time`.

use std::time::Duration;

use dtq::outbox::{InboxError, InboxKey, first_time};
use dtq_tests::{AppDatabase, TIMEOUT, World, eventually, lasting, on_all_stores};
use fastrand::Rng;
use futures_util::future::join_all;
use sqlx::AnyPool;

use crate::fixture::Fixture;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_attempts_with_rollbacks_apply_each_key_once() {
    const KEYS: i64 = 30;
    let db = AppDatabase::new().await;
    db.execute("CREATE TABLE credits (number bigint)").await;
    let attempts = async |seed| {
        let mut rng = Rng::with_seed(seed);
        let mut number = 0;
        while number < KEYS {
            let mut tx = db.begin().await;
            if first_time(&mut tx, InboxKey::shared(number.to_string()), HOUR).await.unwrap() {
                sqlx::query("INSERT INTO credits VALUES ($1)").bind(number).execute(&mut *tx).await.unwrap();
                lasting(Duration::from_millis(2)).await;
            }
            if rng.bool() {
                tx.rollback().await.unwrap();
            } else {
                tx.commit().await.unwrap();
                number += 1;
            }
        }
    };
    join_all((0..4).map(attempts)).await;

    assert_eq!(db.number("SELECT count(*) FROM credits").await, KEYS);
    assert_eq!(db.number("SELECT count(DISTINCT number) FROM credits").await, KEYS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_relay_deletes_only_the_expired_keys() {
    let w = World::sqlite().await;
    let f = Fixture::new(&w).await;
    let mut tx = f.db.begin().await;
    for (key, keep) in [("short", Duration::from_millis(1)), ("an hour \" ' é", HOUR), ("forever", Duration::MAX)] {
        assert!(first_time(&mut tx, InboxKey::shared(key), keep).await.unwrap());
    }
    tx.commit().await.unwrap();
    let past = f.db.choose("now()", "1");
    let many = "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 1500)";
    f.db.execute(&format!("{many} INSERT INTO dtq_inbox SELECT CAST(n AS text), {past} FROM numbers")).await;

    let keys = || f.db.texts("SELECT key FROM dtq_inbox ORDER BY key");
    f.relay_until(eventually("the expired keys are gone", || async { (keys().await.len() <= 2).then_some(()) })).await;
    assert_eq!(keys().await, ["/an hour \" ' é", "/forever"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_key_and_a_missing_table_are_errors() {
    let db = AppDatabase::new().await;
    db.execute("DROP TABLE dtq_inbox").await;
    let mut tx = db.begin().await;
    for key in ["", "a\0", &"k".repeat(513)] {
        assert!(
            matches!(first_time(&mut tx, InboxKey::shared(key), HOUR).await, Err(InboxError::InvalidKey)),
            "{key:?}"
        );
    }
    assert!(matches!(first_time(&mut tx, InboxKey::shared("k"), Duration::ZERO).await, Err(InboxError::ZeroRetention)));
    let error = first_time(&mut tx, InboxKey::shared("k"), HOUR).await.unwrap_err().to_string();
    assert!(error.contains("create the tables that the `store outbox-schema` command prints"), "{error}");
}

/// The key would be committed at once, so the retry of a failed attempt would skip its writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_without_a_transaction_is_rejected() {
    let db = AppDatabase::new().await;
    let mut connection = db.pool.acquire().await.unwrap();
    let error = first_time(&mut *connection, InboxKey::shared("k"), HOUR).await.unwrap_err().to_string();
    assert!(error.contains("the connection is not in a transaction"), "{error}");
    assert_eq!(db.number("SELECT count(*) FROM dtq_inbox").await, 0);
}

/// Returns whether the task's own key and the shared key are new.
async fn record_message(db: &AnyPool, message: &str) -> (bool, bool) {
    let mut tx = db.begin().await.unwrap();
    let own = first_time(&mut tx, message, HOUR).await.unwrap();
    let shared = first_time(&mut tx, InboxKey::shared(message), HOUR).await.unwrap();
    tx.commit().await.unwrap();
    (own, shared)
}

#[dtq::task]
async fn count_message(#[state] db: &AnyPool, message: String) -> (bool, bool) {
    record_message(db, &message).await
}

#[dtq::task(aliases = ["store_message"])]
async fn archive_message(#[state] db: &AnyPool, message: String) -> (bool, bool) {
    record_message(db, &message).await
}

async fn a_key_belongs_to_its_task_under_all_of_its_names(w: &World) {
    let fixture = Fixture::new(w).await;
    let worker = fixture.worker().await;
    let counted = count_message::enqueue("m1".into()).on(&fixture.client).await.unwrap();
    assert_eq!(counted.result(TIMEOUT).await.unwrap(), (true, true));
    fixture.db.execute("INSERT INTO dtq_inbox SELECT 'store_message/m2', max(expires_at) FROM dtq_inbox").await;
    for (message, expected) in [("m1", (true, false)), ("m1", (false, false)), ("m2", (false, true))] {
        let archived = archive_message::enqueue(message.into()).on(&fixture.client).await.unwrap();
        assert_eq!(archived.result(TIMEOUT).await.unwrap(), expected);
    }
    worker.stop().await;

    let mut tx = fixture.db.begin().await;
    assert!(matches!(first_time(&mut tx, "m1", HOUR).await, Err(InboxError::NoTask)));
}

on_all_stores! { a_key_belongs_to_its_task_under_all_of_its_names }
