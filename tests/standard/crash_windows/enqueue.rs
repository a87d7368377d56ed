//! A producer dies while it enqueues. It is started again and enqueues the same task with the same key.

use dtq::types::Status;
use dtq::types::event::EventKind::{Queued, Started, Succeeded};
use dtq_tests::World;

use super::scene::{NOTHING, READY, Scene, View, reached, view};

/// A producer is killed at `point`, where the store looks like `frozen`. The next one gets `answer`, and the task runs
/// once.
async fn killed_producer(w: &World, point: &str, frozen: View, answer: &str) {
    let scene = Scene::on(w);
    let program = scene.producer(Some(point));
    reached(&program, point).await;
    scene.assert_sees(&scene.produced().await, frozen.clone()).await;
    program.kill();
    scene.assert_sees(&scene.produced().await, frozen).await;
    let _again = scene.producer(None);
    scene.fixture.reported(answer).await;
    let reports = [answer, "started 1", "ended 1"];
    scene
        .assert_ends(
            &scene.produced().await,
            view(Status::Succeeded, 1, NOTHING, &[Queued, Started, Succeeded], &reports),
        )
        .await;
}

fn no_task_concurrency() -> View {
    View { status: None, ..view(Status::Queued, 0, NOTHING, &[], &[]) }
}

pub(super) async fn before_the_enqueue_is_sent(w: &World) {
    killed_producer(w, "enqueue.before", no_task_concurrency(), "made").await;
}

pub(super) async fn within_the_enqueue_before_the_commit(w: &World) {
    killed_producer(w, "enqueue.uncommitted", no_task_concurrency(), "made").await;
}

pub(super) async fn enqueued_with_a_lost_reply(w: &World) {
    killed_producer(w, "enqueue.applied", view(Status::Queued, 1, READY, &[Queued], &[]), "known").await;
}
