//! The page of a workflow in a real browser, with 3 steps and with 10,000.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq::web::{Access, Role, Site};
use dtq::{SqliteOptions, Synchronous, Worker, WorkerConfig};
use dtq_tests::{stdout_of, temp_dir};
use futures_util::future::join_all;

const APPROVED: Signal<String> = Signal::new("approved");

#[dtq::task(name = "reserve_stock")]
async fn reserve(order: u32) -> Vec<String> {
    tokio::time::sleep(Duration::from_millis(300)).await;
    vec![format!("shelf {order}"), "a shelf with a name that is much too long for its column".into()]
}

#[dtq::task(name = "charge_card")]
async fn charge(order: u32) -> String {
    tokio::time::sleep(Duration::from_millis(700)).await;
    format!("receipt {order}")
}

#[dtq::task(name = "send_receipt", max_attempts = 1)]
async fn send_receipt() -> Result<(), TaskError> {
    tokio::time::sleep(Duration::from_millis(400)).await;
    Err("550 mailbox unavailable".into())
}

#[dtq::task(name = "fulfill_order", idempotency_key = "order-{order}")]
async fn fulfill(flow: &Flow, order: u32) -> Result<String, TaskError> {
    flow.run(reserve::enqueue(order)).await?;
    flow.run(charge::enqueue(order)).await?;
    flow.run(send_receipt::enqueue()).await.ok();
    dtq::select! {
        approver = flow.signal(APPROVED) => Ok(approver),
        () = flow.sleep(Duration::from_secs(86_400)) => Err("not approved".into()),
    }
}

#[dtq::task(name = "import_row", max_attempts = 1)]
async fn import_row(row: u32) -> Result<u32, TaskError> {
    if row == 4321 { Err("the row has no price".into()) } else { Ok(row) }
}

#[dtq::task(name = "import_catalog")]
async fn import(flow: &Flow) {
    for first in (0..10_000).step_by(20) {
        join_all((first..first + 20).map(|row| flow.run(import_row::enqueue(row)))).await;
    }
}

#[dtq::task]
async fn book(item: String) -> Result<String, TaskError> {
    if item == "hotel" { Err("the hotel refuses connections".into()) } else { Ok(item) }
}

#[dtq::task]
async fn release(item: String) -> Result<(), TaskError> {
    if item == "car" { Err("the car cannot be returned".into()) } else { Ok(()) }
}

#[dtq::task(timeout = "3s")]
async fn trip(flow: &Flow) -> Result<(), TaskError> {
    let booking = |item: &str| flow.run(book::enqueue(item.to_owned())).named(item).compensate_with(release::enqueue);
    tokio::try_join!(booking("flight"), booking("hotel"), booking("car"))?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_a_workflow_is_readable_with_3_steps_and_with_10_000() {
    let folder = temp_dir();
    let options = SqliteOptions::default().synchronous(Synchronous::Normal);
    let client = Client::sqlite(folder.path().join("dtq.db"), options).unwrap();
    let mut app = App::new();
    app.only_registered().register::<reserve>().register::<charge>().register::<send_receipt>().register::<fulfill>();
    app.register::<import_row>().register::<import>().register::<book>().register::<release>().register::<trip>();
    let worker = Worker::new(client.clone(), app, WorkerConfig::new()).unwrap().start().await.unwrap();
    let trip = trip::enqueue().on(&client).await.unwrap();
    let long = import::enqueue().on(&client).await.unwrap();
    long.result(Duration::from_secs(300)).await.unwrap();
    let short = fulfill::enqueue(17).on(&client).await.unwrap();

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut script = super::script("workflow.py");
    script.args([listener.local_addr().unwrap().port().to_string(), short.id().to_string(), long.id().to_string()]);
    script.arg(trip.id().to_string());
    let site = Site::new(client.clone(), |_| Some(Access::new("you", Role::Operate)));
    tokio::spawn(async move { axum::serve(listener, site.router()).await });
    tokio::task::spawn_blocking(move || stdout_of(&mut script)).await.unwrap();

    assert_eq!(client.get(short.id()).await.unwrap().unwrap().status, Status::Succeeded);
    worker.stop().await;
}
