//! A page in a real browser says what is so, and an action changes what the page has shown.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq::web::{Access, Role, Site};
use dtq_tests::{WorkerFixture, World, info, stdout_of, task, with};

#[dtq::task(inline, backoff = fixed("0s"))]
async fn flaky(ctx: &Context) -> Result<(), TaskError> {
    if ctx.attempt() == 1 { Err("not yet".into()) } else { Ok(()) }
}

#[dtq::task]
async fn patient(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(flaky::enqueue()).await?)
}

async fn check(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let workflow = patient::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&workflow, Status::Succeeded).await;
    worker.stop().await;
    w.heartbeat(with!(info("w1"), running = 1), Duration::from_hours(1)).await;
    for (tasks, group) in [(7, "target"), (154, "other")] {
        w.enqueue_many(tasks, || task("a").group(group)).await;
    }

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut script = super::script("truth.py");
    script.args([listener.local_addr().unwrap().port().to_string(), workflow.id().to_string()]);
    let store = w.store();
    let stop_worker = axum::routing::post(async move || store.deregister("w1").await.unwrap());
    let site = Site::new(w.client(), |_| Some(Access::new("you", Role::Operate))).router();
    tokio::spawn(async move { axum::serve(listener, site.route("/stop-worker", stop_worker)).await });
    tokio::task::spawn_blocking(move || stdout_of(&mut script)).await.unwrap();
    assert_eq!(w.stats().await.queued, 154);
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_and_previews_are_true_on_each_store() {
    for w in [World::sqlite().await, World::postgres().await, World::redis().await] {
        check(&w).await;
    }
}
