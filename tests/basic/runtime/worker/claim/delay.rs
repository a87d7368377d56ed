//! Times in the far future, and missed runs of a schedule.

use std::time::Duration;

use dtq::Recurrence;
use dtq::types::schedule::MissedRunPolicy;
use dtq::types::{Status, Timestamp};
use dtq::{Client, NewSchedule};
use dtq_tests::{WorkerFixture, World, eventually, on_all_stores, task};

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

async fn missed_runs_are_counted(w: &World) {
    let fixture = WorkerFixture::new(w);
    for (missed, enqueued) in [(MissedRunPolicy::Skip, 0), (MissedRunPolicy::Once, 1), (MissedRunPolicy::All, 6)] {
        let recurrence = Recurrence::every(Duration::from_secs(600)).unwrap();
        let schedule =
            NewSchedule::from_task(missed.as_str(), recurrence, task("runs_late").payload("{}").build()).unwrap();
        let id = fixture.client.schedules().add(schedule.missed(missed)).await.unwrap();
        let schedule = async || fixture.client.schedules().get(&id).await.unwrap().unwrap().schedule;
        let worker = fixture.worker().await;
        let next = eventually("the next run is known", || async { schedule().await.next_run_at }).await;
        worker.stop().await;
        // Six runs are missed.
        w.advance(next.since(w.now()) + Duration::from_secs(55 * 60));
        let worker = fixture.worker().await;
        let over = || async { schedule().await.next_run_at.filter(|next| *next > w.now()) };
        eventually("the missed runs are handled", over).await;
        worker.stop().await;
        let schedule = schedule().await;
        assert_eq!((schedule.enqueued, schedule.skipped), (enqueued, 6 - enqueued), "{missed:?}");
        fixture.client.schedules().remove(&id).await.unwrap();
    }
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

dtq_tests::on_simulated_time! {
    a_worker_that_died_while_it_waited_for_a_due_time_delays_no_task,
}

on_all_stores! {
    a_time_after_the_year_2286_is_kept,
    missed_runs_are_counted,
}
