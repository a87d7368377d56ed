//! One order for a group, across functions, cancellations and requeues.

use dtq::{RegistryError, ResultError, WorkerError};

use super::*;

#[dtq::task(queue = "orders", group = "{user}", ordered, max_attempts = 2, backoff = fixed("1s"))]
async fn creates(#[state] probe: &Probe, user: u32, card: u32) -> Result<(), TaskError> {
    if card == 0 && probe.count("opened") == 0 {
        return Err("not yet".into());
    }
    probe.note(format!("create {user}"));
    Ok(())
}

#[dtq::task(queue = "orders", group = "{id}", ordered(name = "user"))]
async fn updates(#[state] probe: &Probe, id: u32, version: u32) {
    probe.note(format!("update {id} to {version}"));
}

#[dtq::task(queue = "orders", group = "{order}", ordered(name = "order"))]
async fn packs(#[state] probe: &Probe, order: u32) {
    probe.note(format!("pack {order}"));
}

async fn an_update_waits_for_its_create(w: &World) {
    let fixture = WorkerFixture::new(w);
    let create = creates::enqueue(7, 0).on(&fixture.client).await.unwrap();
    let update = updates::enqueue(7, 1).on(&fixture.client).await.unwrap();
    let worker = worker_for(&fixture, &["orders"]).await;
    assert_eq!(fixture.runs_out(&create).await.status, Status::DeadLettered);
    packs::enqueue(7).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    assert_eq!(w.status(update.id()).await, Status::Waiting);

    fixture.probe.note("opened");
    assert_eq!(outcome(requeue_of(&fixture, &create)).await, ActionOutcome::Done);
    update.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.notes(), ["pack 7", "opened", "create 7", "update 7 to 1"]);
    worker.stop().await;
}

async fn a_replacement_takes_the_place_of_its_dead_letter(w: &World) {
    let fixture = WorkerFixture::new(w);
    let create = |card| creates::enqueue(7, card).idempotency_key("7").replace_failed().on(&fixture.client);
    let declined = create(0).await.unwrap();
    let update = updates::enqueue(7, 1).on(&fixture.client).await.unwrap();
    let worker = worker_for(&fixture, &["orders"]).await;
    fixture.runs_out(&declined).await;
    create(4).await.unwrap();
    update.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.notes(), ["create 7", "update 7 to 1"]);
    worker.stop().await;
}

async fn a_task_that_expires_holds_its_group(w: &World) {
    let fixture = WorkerFixture::new(w);
    let create = creates::enqueue(7, 4).ttl(HOUR).on(&fixture.client).await.unwrap();
    let update = updates::enqueue(7, 1).on(&fixture.client).await.unwrap();
    w.advance(2 * HOUR);
    let worker = worker_for(&fixture, &["orders"]).await;
    assert_eq!(fixture.reaches(&create, Status::DeadLettered).await.last_failure().unwrap().kind, ErrorKind::Expired);
    assert_eq!(w.status(update.id()).await, Status::Waiting);
    fixture.client.discard(create.id(), "").await.unwrap();
    update.result(TIMEOUT).await.unwrap();
    worker.stop().await;
}

async fn cancelled_tasks_are_requeued_in_their_order(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut expected = Vec::new();
    for (user, is_by_id) in [(1, false), (2, true)] {
        let handles = updates::enqueue_many((0..4).map(|version| (user, version))).on(&fixture.client).await.unwrap();
        let tasks = || fixture.client.queue("orders").tasks();
        assert_eq!(tasks().cancel("").await.unwrap().done, 4);
        if is_by_id {
            fixture.client.requeue(handles.iter().rev().map(|handle| handle.id().clone())).send("").await.unwrap();
        } else {
            assert_eq!(tasks().status(Status::Cancelled).requeue("").await.unwrap().done, 4);
        }

        let worker = worker_for(&fixture, &["orders"]).await;
        for handle in &handles {
            handle.result(TIMEOUT).await.unwrap();
        }
        worker.stop().await;
        expected.extend((0..4).map(|version| format!("update {user} to {version}")));
        assert_eq!(fixture.probe.notes(), expected);
    }
}

#[dtq::task(queue = "orders", group = "{user}", ordered)]
async fn awaits_its_update(user: u32) -> Result<bool, TaskError> {
    let update = updates::enqueue(user, 1).await?;
    Ok(matches!(later_result(update).await, Err(ResultError::Deadlock { .. })))
}

async fn later_result(update: Handle<()>) -> Result<(), ResultError> {
    update.result(TIMEOUT).await
}

async fn awaiting_a_later_member_of_the_order_is_an_error(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = worker_for(&fixture, &["orders"]).await;
    assert!(awaits_its_update::enqueue(7).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap());
    worker.stop().await;
}

#[cfg(feature = "simulation")]
#[tokio::test]
async fn functions_with_different_templates_must_name_their_orders() {
    let mut unnamed = <packs as Task>::DEF;
    unnamed.order = None;
    let w = World::in_memory().await;
    let mut app = WorkerFixture::new(&w).app();
    app.only_registered().register::<creates>().register_as::<packs>(&unnamed);
    let error = Worker::new(w.client(), app, WorkerFixture::config()).unwrap_err();
    assert!(matches!(error, WorkerError::Registry(RegistryError::UnnamedOrders { queue: "orders", .. })), "{error}");
}

on_all_stores!(
    an_update_waits_for_its_create,
    a_replacement_takes_the_place_of_its_dead_letter,
    a_task_that_expires_holds_its_group,
    cancelled_tasks_are_requeued_in_their_order,
    awaiting_a_later_member_of_the_order_is_an_error,
);
