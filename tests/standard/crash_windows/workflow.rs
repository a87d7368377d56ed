//! A worker dies at each step of a workflow. Another one continues, and each step is created once.

use std::collections::BTreeSet;

use dtq_tests::{TIMEOUT, TaskBuilder, World};

use super::scene::Scene;

const STEPS: u32 = 3;

/// The worker is killed at `point`. Another worker runs the steps if they are in another queue.
async fn killed(w: &World, point: &str, queue: &str) {
    let scene = Scene::on(w);
    let arguments =
        serde_json::json!({ "folder": scene.fixture.folder.path(), "steps": STEPS, "queue": queue }).to_string();
    let with = |task: TaskBuilder| task.payload(arguments.clone()).workflow();
    let errand = scene.enqueue_as("errand", "", with).await;
    let _steps = scene.fixture.worker(&["--queues", "elsewhere"]).await;
    scene.worker_frozen_at(point).await.kill();
    let _other = scene.worker().await;
    assert_eq!(errand.result(TIMEOUT).await.unwrap(), (0..STEPS).sum::<u32>());
    // The step of the killed worker may run again. Then it has the same id.
    let created: BTreeSet<String> = scene.fixture.reports().into_iter().collect();
    assert_eq!(created.len(), STEPS as usize, "{created:?}");
}

pub(super) async fn before_the_first_step_is_stored(w: &World) {
    killed(w, "history.applied", "elsewhere").await;
}

pub(super) async fn stored_steps_with_a_lost_reply(w: &World) {
    killed(w, "advance.applied", "elsewhere").await;
}

pub(super) async fn within_the_call_of_a_step_before_the_commit(w: &World) {
    killed(w, "advance.uncommitted:2", "elsewhere").await;
}

pub(super) async fn before_the_workflow_is_suspended(w: &World) {
    killed(w, "settle.before", "elsewhere").await;
}

pub(super) async fn suspended_with_a_lost_reply(w: &World) {
    killed(w, "settle.applied", "elsewhere").await;
}

pub(super) async fn before_a_step_is_settled(w: &World) {
    killed(w, "settle.before:2", "default").await;
}

pub(super) async fn a_settled_step_with_a_lost_reply(w: &World) {
    killed(w, "settle.applied:2", "default").await;
}

pub(super) async fn after_the_workflow_has_returned_before_the_settle(w: &World) {
    // Each step takes one suspension, and the next settlement ends the workflow. On Postgres, the suspensions come with
    // the writes.
    let suspensions = if w.is_postgres() { 0 } else { STEPS };
    killed(w, &format!("settle.before:{}", suspensions + 1), "elsewhere").await;
}

pub(super) async fn a_later_step_with_a_lost_reply(w: &World) {
    // The second attempt is the first resumption. It has read the result of the first step.
    killed(w, "advance.applied:2", "elsewhere").await;
}
