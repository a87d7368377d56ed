//! A started workflow waits for no slot and no limit.

use dtq::types::limits::{LimitChanges, Rate};
use dtq_tests::{drains, on_simulated_time};

use super::*;

#[dtq::task]
async fn flow_impatient(flow: &Flow) -> String {
    dtq::select! {
        _ = flow.run(step_wait::enqueue()) => "in time".into(),
        () = flow.sleep(HOUR) => "too late".into(),
    }
}

async fn a_deadline_acts_while_its_step_holds_the_only_permit_and_slot(w: &World) {
    let fixture = WorkerFixture::new(w);
    fixture.client.queue("default").set_limits(LimitChanges::new().concurrency(1), "").await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    let handle = flow_impatient::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("waits", 1).await;
    fixture.reaches(&handle, Status::Waiting).await;
    w.advance(HOUR);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "too late");
    fixture.probe.wait_for("cancelled", 1).await;
    worker.stop().await;
}

#[dtq::task]
async fn flow_twice(flow: &Flow) {
    flow.signal(GO).await;
    flow.signal(GO).await;
}

async fn a_rate_limit_and_a_time_to_live_apply_only_to_the_start(w: &World) {
    let fixture = WorkerFixture::new(w);
    let limits = LimitChanges::new().rate("1/d".parse::<Rate>().unwrap());
    fixture.client.queue("default").set_limits(limits, "").await.unwrap();
    let worker = fixture.worker().await;
    let handle = flow_twice::enqueue().ttl(HOUR).on(&fixture.client).await.unwrap();
    waits_for(&handle, "signal go").await;
    w.advance(2 * HOUR);
    handle.signal(GO, ()).await.unwrap();
    handle.signal(GO, ()).await.unwrap();
    handle.result(TIMEOUT).await.unwrap();
    worker.stop().await;
}

async fn a_pause_holds_resumptions_until_the_queue_is_resumed(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let held = flow_twice::enqueue().on(&fixture.client).await.unwrap();
    let cancelled = flow_twice::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&held, "signal go").await;
    waits_for(&cancelled, "signal go").await;

    w.pause("default").await;
    held.signal(GO, ()).await.unwrap();
    held.signal(GO, ()).await.unwrap();
    cancelled.cancel("").await.unwrap();
    fixture.reaches(&cancelled, Status::Cancelled).await;
    assert_eq!(w.status(held.id()).await, Status::Queued);
    w.resume("default").await;
    held.result(TIMEOUT).await.unwrap();
    worker.stop().await;
}

#[dtq::task(queue = "other")]
async fn flow_long_chain(flow: &Flow) -> Result<(), TaskError> {
    for n in 0..20 {
        flow.run(step_note::enqueue(n.to_string())).await?;
    }
    Ok(())
}

async fn notifications_drive_a_chain_across_queues_and_workers(w: &World) {
    let fixture = WorkerFixture::new(w);
    // Without polls, one missing notification stops the chain.
    let mut config = WorkerFixture::config().queues(["default", "other"].map(queue));
    config.poll = HOUR;
    config.heartbeat = HOUR;
    let workers = [fixture.worker_with(config.clone()).await, fixture.worker_with(config).await];
    let chain = flow_long_chain::enqueue().on(&fixture.client).await.unwrap();
    drains("steps", async || 20 - fixture.probe.notes().len() as u64).await;
    chain.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.notes().len(), 20);
    for worker in workers {
        worker.stop().await;
    }
}

async fn a_resumption_reaches_the_only_worker_that_knows_it(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut app = fixture.app();
    app.only_registered().register::<flow_twice>();
    let other = Worker::new(fixture.client.clone(), app, WorkerFixture::config()).unwrap().start().await.unwrap();
    let worker = worker_for(&fixture, &["default", "other"]).await;
    let chain = flow_long_chain::enqueue().queue("default").on(&fixture.client).await.unwrap();
    drains("steps", async || 20 - fixture.probe.notes().len() as u64).await;
    chain.result(TIMEOUT).await.unwrap();
    worker.stop().await;
    other.stop().await;
}

on_all_stores! {
    a_deadline_acts_while_its_step_holds_the_only_permit_and_slot,
    a_rate_limit_and_a_time_to_live_apply_only_to_the_start,
    a_pause_holds_resumptions_until_the_queue_is_resumed,
    notifications_drive_a_chain_across_queues_and_workers,
    a_resumption_reaches_the_only_worker_that_knows_it,
}

on_simulated_time! {
    a_resumption_reaches_the_only_worker_that_knows_it,
}
