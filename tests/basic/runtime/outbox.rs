//! The timing of a relay. `tests/standard/outbox` has the tests with real databases.

use std::time::Duration;

use dtq::outbox::Relay;
use dtq_tests::{SimulatedDatabase, SimulatedProcess, World, lasting, on_simulated_time};

const SECOND: Duration = Duration::from_secs(1);

#[dtq::task]
async fn relayed(_number: u32) {}

async fn database_with_rows(count: u32) -> SimulatedDatabase {
    let database = SimulatedDatabase::default();
    relayed::enqueue_many(0..count).via_outbox(&database).await.unwrap();
    database
}

fn start_relay(w: &World, database: &SimulatedDatabase) -> SimulatedProcess {
    let process = SimulatedProcess::new(w);
    tokio::spawn(process.run(Relay::new(database.clone(), process.client.clone()).run()));
    process
}

fn deliveries(relay: &SimulatedProcess) -> usize {
    relay.calls().iter().filter(|call| call.operation == "relay").count()
}

async fn a_row_is_deleted_only_after_its_receipt_is_a_minute_old(w: &World) {
    let database = database_with_rows(1).await;
    let relay = start_relay(w, &database);
    lasting(30 * SECOND).await;
    assert_eq!((deliveries(&relay), database.rows(), w.stats().await.queued), (1, 1, 1));

    // An early delivery neither deletes the row nor restarts its minute.
    database.skip(Duration::ZERO);
    lasting(29 * SECOND).await;
    assert_eq!((deliveries(&relay), database.rows()), (2, 1));
    lasting(3 * SECOND).await;
    assert_eq!((deliveries(&relay), database.rows(), w.stats().await.queued), (3, 0, 1));
}

async fn a_relay_pauses_if_another_was_first_with_all_rows(w: &World) {
    let database = database_with_rows(200).await;
    let first = start_relay(w, &database);
    lasting(SECOND / 20).await;
    assert_eq!(w.stats().await.queued, 200, "after a full batch of its own, a relay continues at once");
    first.kill();

    database.skip(Duration::ZERO);
    let second = start_relay(w, &database);
    // The pause is a second, less its jitter.
    lasting(SECOND * 3 / 4).await;
    assert_eq!(deliveries(&second), 1);
    lasting(SECOND / 2).await;
    assert_eq!(deliveries(&second), 2);
}

async fn slow_reads_and_old_rows_are_reported_by_a_relay_without_a_worker(w: &World) {
    let database = database_with_rows(1).await;
    lasting(600 * SECOND).await;
    let latency = Duration::from_millis(260);
    let client = w.client();
    let relay = Relay::new(database.with_latency(latency), client.clone()).run_until(lasting(30 * SECOND));
    let relay = tokio::spawn(SimulatedProcess::new(w).run(relay));
    let report = async || client.relays().await.unwrap().remove(0);

    lasting(SECOND).await;
    let first = report().await;
    let backlog = first.backlog.unwrap();
    assert_eq!((backlog.pending, backlog.oldest.as_secs()), (1, 600));
    assert_eq!(first.slow_read, None, "one slow read is not enough");

    lasting(25 * SECOND).await;
    assert_eq!(report().await.slow_read, Some(latency));

    relay.await.unwrap();
    assert_eq!(client.relays().await.unwrap(), []);
}

on_simulated_time! {
    a_row_is_deleted_only_after_its_receipt_is_a_minute_old,
    a_relay_pauses_if_another_was_first_with_all_rows,
    slow_reads_and_old_rows_are_reported_by_a_relay_without_a_worker,
}
