//! `TestApp` relays an outbox.

use std::time::Duration;

use dtq::prelude::*;
use dtq_tests::{AppDatabase, DEFAULT};

use crate::program::{credit, numbered};
use crate::tasks::echo;

async fn database(t: &TestApp) -> AppDatabase {
    let db = AppDatabase::new().await;
    t.setup(|app| {
        app.state(db.pool.clone()).outbox(db.pool.clone());
    });
    db
}

#[dtq::test]
async fn relay_enqueues_the_committed_rows_and_runs_none(t: &TestApp) {
    let db = database(t).await;
    let mut tx = db.begin().await;
    numbered::enqueue_many((0..200).map(|n| (0, n))).delay(Duration::from_secs(60)).via_outbox(&mut tx).await.unwrap();
    tx.commit().await.unwrap();

    t.relay().await;
    let call = t.assert_enqueued::<numbered>(|call| call.number == 199);
    assert_eq!((call.delay, db.rows().await), (Some(Duration::from_secs(60)), 0));
}

async fn commit(db: &AppDatabase, call: Call<numbered>) {
    let mut tx = db.begin().await;
    call.via_outbox(&mut tx).await.unwrap();
    tx.commit().await.unwrap();
}

#[dtq::test]
#[should_panic(expected = "call `t.relay().await` after its commit or rollback")]
async fn an_assertion_does_not_overlook_a_row_in_the_outbox(t: &TestApp) {
    commit(&database(t).await, numbered::enqueue(0, 0)).await;
    t.assert_not_enqueued::<numbered>(|_| true);
}

#[dtq::test]
#[should_panic(expected = "a task was enqueued in a transaction, but the test has no outbox")]
async fn a_drain_does_not_overlook_a_missing_outbox(t: &TestApp) {
    commit(&AppDatabase::new().await, numbered::enqueue(0, 0)).await;
    t.drain().await.assert_nothing_ran();
}

#[dtq::test]
async fn a_delay_begins_before_the_clock_moves(t: &TestApp) {
    let db = database(t).await;
    commit(&db, numbered::enqueue(0, 0).delay(Duration::from_secs(60))).await;
    t.advance("1m").await;
    t.drain().await.assert_ran::<numbered>(1);
}

#[dtq::test]
async fn drain_runs_what_handlers_commit(t: &TestApp) {
    let db = database(t).await;
    db.execute("CREATE TABLE credits (number bigint)").await;
    let mut tx = db.begin().await;
    credit::enqueue_many([(17, String::new()), (17, String::new())]).via_outbox(&mut tx).await.unwrap();
    tx.commit().await.unwrap();

    t.drain().await.assert_all_succeeded().assert_ran::<credit>(2).assert_ran::<numbered>(1);
}

#[dtq::test]
#[should_panic(expected = "the argument `text` is missing")]
async fn a_failing_row_fails_the_test(t: &TestApp) {
    let db = database(t).await;
    db.insert_row(DEFAULT, echo::DEF.name, "{}", "{}").await;
    t.drain().await.assert_nothing_ran();
}

#[dtq::test]
#[should_panic(expected = "the test has no outbox")]
async fn relay_needs_an_outbox(t: &TestApp) {
    t.relay().await;
}
