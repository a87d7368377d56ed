//! A process that dies with a running task.

use std::collections::BTreeSet;

use dtq::types::ErrorKind;
use dtq_tests::{ProgramFixture, TIMEOUT, World, eventually, on_all_stores};

use super::SHORT;

async fn the_task_of_a_killed_worker_is_run_by_another_after_its_lease(w: &World) {
    let fixture = ProgramFixture::new(w);
    let slow = fixture.enqueue::<u32>("slow").await;
    let program = fixture.worker(&SHORT).await;
    fixture.reported("started 1").await;
    program.kill();
    let _other = fixture.worker(&SHORT).await;
    fixture.reported("started 2").await;
    fixture.release();
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 2);
    let lost = &slow.record().await.unwrap().unwrap().attempts[0];
    assert_eq!((lost.number, lost.failure.kind), (1, ErrorKind::WorkerLost));
}

async fn workflows_create_each_step_once_although_their_workers_are_killed(w: &World) {
    const ERRANDS: u32 = 6;
    const STEPS: u32 = 12;
    let fixture = ProgramFixture::new(w);
    let payload =
        serde_json::json!({ "folder": fixture.folder.path(), "steps": STEPS, "queue": "default" }).to_string();
    let mut errands = Vec::new();
    for _ in 0..ERRANDS {
        errands.push(fixture.send::<u32>(dtq_tests::task("errand").payload(payload.clone()).workflow().build()).await);
    }
    let mut workers = vec![fixture.worker(&SHORT).await, fixture.worker(&SHORT).await];
    for round in 1..=8 {
        // Each round ends in the middle of some steps.
        eventually("some steps have run", || async { (fixture.reports().len() >= 8 * round).then_some(()) }).await;
        workers.remove(0).kill();
        workers.push(fixture.worker(&SHORT).await);
    }
    for errand in errands {
        assert_eq!(errand.result(TIMEOUT).await.unwrap(), (0..STEPS).sum::<u32>());
    }
    // A step whose worker was killed runs again, with the same id.
    let created: BTreeSet<String> = fixture.reports().into_iter().collect();
    assert_eq!(created.len(), (ERRANDS * STEPS) as usize, "{created:#?}");
}

on_all_stores! {
    workflows_create_each_step_once_although_their_workers_are_killed,
    the_task_of_a_killed_worker_is_run_by_another_after_its_lease,
}
