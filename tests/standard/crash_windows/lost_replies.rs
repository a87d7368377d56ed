//! The server runs a command, but its reply is lost with the connection. The client lives on.

use dtq::types::Status;
use dtq::types::event::EventKind::{Queued, Started, Succeeded};
use dtq_tests::{Monitor, Program, World, task};

use super::scene::{KEY, NOTHING, Scene, reached, view};

/// Monitors the server after it has loaded the library, so that no call is repeated for that reason.
async fn watch(w: &World) -> Monitor {
    let elsewhere = w.running(task("a").queue("elsewhere")).await;
    w.succeed(&elsewhere).await;
    Monitor::start(w.server())
}

/// How often an operation was called with this text among its arguments.
fn calls(seen: &[String], operation: &str, text: &str) -> usize {
    let command = "\"FCALL\" ";
    let function = format!("_{operation}\" ");
    seen.iter().filter(|line| line.starts_with(command) && line.contains(&function) && line.contains(text)).count()
}

pub(super) async fn the_reply_to_an_enqueue_is_lost_and_the_producer_lives_on(w: &World) {
    let scene = Scene::on(w);
    let mut monitor = watch(w).await;
    let program = scene.producer(Some("enqueue.applied=lose"));
    scene.fixture.reported("made").await;
    reached(&program, "enqueue.applied").await;
    assert_eq!(calls(&monitor.seen(w.server()), "enqueue", KEY), 2, "it was sent twice");
    let id = scene.produced().await;
    let reports = ["made", "started 1", "ended 1"];
    scene.assert_ends(&id, view(Status::Succeeded, 1, NOTHING, &[Queued, Started, Succeeded], &reports)).await;
}

pub(super) async fn the_reply_to_a_claim_is_lost_and_the_worker_lives_on(w: &World) {
    let scene = Scene::on(w);
    let task = scene.enqueue("succeeds").await;
    let program = Program::start(
        Program::command(&["--lease", "1h"])
            .env("DTQ_URL", &scene.fixture.url)
            .env("DTQ_FAIL_POINT", "claim.applied=lose"),
    );
    reached(&program, "claim.applied").await;
    // The next claim redelivers the task that the worker does not know of, before its lease ends. No attempt is used.
    let events = [Queued, Started, Succeeded];
    let end = view(Status::Succeeded, 1, NOTHING, &events, &["started 1", "ended 1"]);
    scene.assert_ends(task.id(), end).await;
}

pub(super) async fn the_reply_to_a_settle_is_lost_and_the_worker_lives_on(w: &World) {
    let scene = Scene::on(w);
    let task = scene.enqueue("succeeds").await;
    let mut monitor = watch(w).await;
    let program = scene.worker_with("DTQ_FAIL_POINT", "settle.applied=lose");
    program.logs("store recovered", 1).await;
    let reports = ["started 1", "ended 1"];
    scene.assert_ends(task.id(), view(Status::Succeeded, 1, NOTHING, &[Queued, Started, Succeeded], &reports)).await;
    let entry = format!("{}-{}", task.id().time(), task.id().number());
    assert_eq!(calls(&monitor.seen(w.server()), "settle", &entry), 2, "it was sent again");
    assert!(program.lines("lease lost").is_empty(), "the second copy is known as one: {}", program.log());
    // One of this task, and one of the later task. A settlement that counted twice would show here.
    assert_eq!(w.stats().await.succeeded, 2);
}
