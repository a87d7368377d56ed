//! How soon the tasks of a dead worker run elsewhere, with the default settings.

use std::time::{Duration, Instant};

use dtq::types::QueueName;
use dtq::types::limits::LimitChanges;
use dtq_tests::{ProgramFixture, TIMEOUT, World, on_both_stores};

async fn the_tasks_of_a_killed_worker_run_elsewhere_within_ten_seconds(w: &World) {
    let fixture = ProgramFixture::new(w);
    let slow = fixture.enqueue::<u32>("slow").await;
    let doomed = fixture.worker(&[]).await;
    fixture.reported("started 1").await;
    let other = fixture.worker(&[]).await;
    let died = Instant::now();
    doomed.kill();
    fixture.reported("started 2").await;
    let took = died.elapsed();
    assert!(took < Duration::from_secs(10), "{took:?}\n{}", other.log());
    fixture.release();
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 2);
    let lost = slow.record().await.unwrap().unwrap().attempts.remove(0).failure;
    assert!(lost.message.ends_with("died or was cut off: its heartbeats stopped"), "{lost}");
}

async fn a_worker_that_starts_after_the_last_one_died_reclaims_its_tasks_within_ten_seconds(w: &World) {
    let fixture = ProgramFixture::new(w);
    fixture.enqueue::<u32>("slow").await;
    let doomed = fixture.worker(&[]).await;
    fixture.reported("started 1").await;
    doomed.kill();
    let began = Instant::now();
    let other = fixture.worker(&[]).await;
    fixture.reported("started 2").await;
    let took = began.elapsed();
    assert!(took < Duration::from_secs(10), "{took:?}\n{}", other.log());
}

async fn once_repeats_its_work_after_the_death_of_its_worker_but_never_after_it_completed(w: &World) {
    const SHORT: [&str; 2] = ["--lease", "1500ms"];
    let fixture = ProgramFixture::new(w);
    let handle = fixture.enqueue::<u32>("once").await;
    let inside = fixture.worker(&SHORT).await;
    fixture.reported("inside 1").await;
    inside.kill();
    let after = fixture.worker(&SHORT).await;
    fixture.reported("inside 2").await;
    fixture.release();
    fixture.reported("after 2").await;
    after.kill();
    let _last = fixture.worker(&SHORT).await;
    fixture.reported("after 3").await;
    std::fs::write(fixture.folder.path().join("end"), "").unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 2, "the result of the run that was completed");
    assert_eq!(fixture.reports(), ["inside 1", "inside 2", "after 2", "after 3"]);
}

async fn a_killed_workers_task_keeps_its_place_under_a_limit_and_its_end_frees_it(w: &World) {
    let fixture = ProgramFixture::new(w);
    let default = QueueName::default();
    fixture
        .client
        .queue(&default)
        .set_limits(LimitChanges::new().task_concurrency("slow", 1), "to test it")
        .await
        .unwrap();
    let first = fixture.enqueue::<u32>("slow").await;
    let doomed = fixture.worker(&[]).await;
    fixture.reported("started 1").await;
    let second = fixture.enqueue::<u32>("slow").await;
    let _other = fixture.worker(&[]).await;
    doomed.kill();
    fixture.reported("started 2").await;
    let limits = fixture.client.queue(&default).limits().await.unwrap().tasks;
    assert_eq!((limits[0].running, fixture.reports().len()), (1, 2), "{limits:?}");
    fixture.release();
    assert_eq!(first.result(TIMEOUT).await.unwrap(), 2);
    assert_eq!(second.result(TIMEOUT).await.unwrap(), 1);
}

on_both_stores! {
    a_killed_workers_task_keeps_its_place_under_a_limit_and_its_end_frees_it,
    once_repeats_its_work_after_the_death_of_its_worker_but_never_after_it_completed,
    the_tasks_of_a_killed_worker_run_elsewhere_within_ten_seconds,
    a_worker_that_starts_after_the_last_one_died_reclaims_its_tasks_within_ten_seconds,
}
