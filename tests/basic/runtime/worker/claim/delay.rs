//! Delayed tasks and their due times.

use std::time::Duration;

use dtq::Client;
use dtq::types::{Status, Timestamp};
use dtq_tests::{TIMEOUT, WorkerFixture, World, on_all_stores};

use super::order::says;

const MINUTE: Duration = Duration::from_secs(60);

#[dtq::task]
async fn runs_late() {}

async fn a_time_after_the_year_2286_is_kept(w: &World) {
    let client = Client::with_store(w.store());
    // The beginning of the year 3000, and the last accepted instant.
    for at in [32_503_680_000_000, 99_999_999_999_999].map(Timestamp::from_millis) {
        let handle = runs_late::enqueue().at(at).on(&client).await.unwrap();
        let record = handle.record().await.unwrap().unwrap();
        assert_eq!((record.status, record.due_at), (Status::Delayed, Some(at)));
        assert!(w.claim(1).await.is_empty());
    }
    let error = runs_late::enqueue().at(Timestamp::from_millis(100_000_000_000_000)).on(&client).await.unwrap_err();
    assert!(error.to_string().contains("5138"), "{error}");
}

#[dtq::task]
async fn is_due_soon() {}

async fn a_worker_that_died_while_it_waited_for_a_due_time_delays_no_task(w: &World) {
    let fixture = WorkerFixture::new(w);
    let doomed = fixture.process().await;
    let late = is_due_soon::enqueue().delay(Duration::from_secs(10)).on(&fixture.client).await.unwrap();
    dtq_tests::lasting(Duration::from_millis(9500)).await;
    doomed.kill();

    fixture.process().await;
    late.result(Duration::from_secs(1)).await.unwrap();
}

async fn a_delayed_task_runs_when_it_is_due(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let late = says::enqueue("late".into()).delay(10 * MINUTE).on(&fixture.client).await.unwrap();
    let soon = says::enqueue("soon".into()).on(&fixture.client).await.unwrap();
    let enqueued_at = w.record(soon.id()).await.enqueued_at;
    let at = says::enqueue("at".into()).at(enqueued_at.plus(5 * MINUTE)).on(&fixture.client).await.unwrap();
    let past = says::enqueue("past".into()).at(enqueued_at).on(&fixture.client).await.unwrap();
    soon.result(TIMEOUT).await.unwrap();
    past.result(TIMEOUT).await.unwrap();
    assert_eq!(late.status().await.unwrap(), Some(Status::Delayed));
    w.advance(5 * MINUTE);
    at.result(TIMEOUT).await.unwrap();
    assert_eq!(late.status().await.unwrap(), Some(Status::Delayed));
    w.advance(5 * MINUTE);
    late.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.notes().last().unwrap(), "late");
    worker.stop().await;
}

dtq_tests::on_simulated_time! {
    a_worker_that_died_while_it_waited_for_a_due_time_delays_no_task,
}

on_all_stores! {
    a_time_after_the_year_2286_is_kept,
    a_delayed_task_runs_when_it_is_due,
}
