//! One client on many Tokio runtimes, which come, idle and go. A web server may have a runtime for each thread, and a
//! test program has one for each test.

use std::time::Duration;

use dtq::{App, Client, Worker};
use dtq_tests::{Probe, ProgramFixture, TIMEOUT, WorkerFixture, World, eventually, lasting, on_all_stores, promptly};
use tokio::runtime::{Builder, Runtime};
use tokio::task::block_in_place;
use tokio::time::{Instant, timeout_at};

const RUNTIMES: u32 = 16;

/// Longer than any test, so that the last read of a record at the timeout cannot hide a lost event.
const HOUR: Duration = Duration::from_secs(3600);

#[dtq::task]
async fn passes_the_gate(#[state] probe: &Probe, n: u32) -> u32 {
    probe.gate().await;
    n
}

/// Returns a runtime that idles whenever it is not inside `block_on`.
fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

fn connect(w: &World, runtime: &Runtime) -> Client {
    runtime
        .block_on(async { Client::connect(&ProgramFixture::new(w).url).unwrap() })
        .with_key_ring(dtq::KeyRing::unencrypted())
}

/// Returns a number from the INFO reply of a Redis server. The call itself opens one connection.
fn info(w: &World, field: &str) -> Option<u32> {
    w.is_redis().then(|| w.server().info(field).unwrap().parse().unwrap())
}

/// Enqueues a task, and waits for its result. The task ends only after the wait has begun.
async fn call(client: &Client, probe: &Probe, n: u32) {
    let handle = passes_the_gate::enqueue(n).on(client).await.unwrap();
    let open = async {
        lasting(Duration::from_millis(10)).await;
        probe.open(1);
    };
    assert_eq!(tokio::join!(handle.result(HOUR), open).0.unwrap(), n);
}

async fn each_runtime_keeps_one_connection(w: &World) {
    block_in_place(|| {
        let mut runtimes: Vec<_> = (0..RUNTIMES).map(|_| runtime()).collect();
        let client = connect(w, &runtimes[0]);
        let before = info(w, "total_connections_received");
        for round in 0..5 {
            for runtime in &runtimes {
                runtime.block_on(async { passes_the_gate::enqueue(round).on(&client).await.unwrap() });
            }
            runtimes.remove(0);
            runtimes.push(runtime());
        }
        // Four of the new runtimes were used.
        assert_eq!(info(w, "total_connections_received"), before.map(|before| before + RUNTIMES + 4 + 1));
    });
    assert_eq!(w.stats().await.queued, u64::from(5 * RUNTIMES));
}

async fn a_result_arrives_while_other_runtimes_idle(w: &World) {
    // All clients use the clock of the machine.
    let client = ProgramFixture::new(w).client.with_key_ring(dtq::KeyRing::unencrypted());
    let fixture = WorkerFixture { client, ..WorkerFixture::new(w) };
    let worker = fixture.worker().await;
    block_in_place(|| {
        let runtimes: Vec<_> = (0..RUNTIMES).map(|_| runtime()).collect();
        let client = connect(w, &runtimes[0]);
        // Without an event, each waiter would take about this long to read the record again.
        let deadline = Instant::now() + TIMEOUT;
        for (n, runtime) in (0..).zip(&runtimes) {
            let called = runtime.block_on(async { timeout_at(deadline, call(&client, &fixture.probe, n)).await });
            called.expect("each waiter is notified");
        }
    });
    worker.stop().await;
}

async fn consecutive_waits_open_no_further_connections(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let before = info(w, "total_connections_received");
    for n in 0..20 {
        promptly("the result", call(&fixture.client, &fixture.probe, n)).await;
    }
    // The worker may still be opening its own.
    assert!(info(w, "total_connections_received") <= before.map(|before| before + 8));
    worker.stop().await;
}

/// The client outlives the runtime that created it, as one in a `static` does. Some tests leave their runtime behind.
async fn each_test_has_its_own_runtime_and_worker(w: &World) {
    let before = info(w, "connected_clients");
    let client = block_in_place(|| {
        let client = connect(w, &runtime());
        let mut idle = Vec::new();
        let deadline = Instant::now() + TIMEOUT;
        for n in 0..6 {
            let runtime = runtime();
            runtime.block_on(async {
                let probe = Probe::default();
                let mut app = App::new();
                app.only_registered().register::<passes_the_gate>().state(probe.clone());
                let worker = Worker::new(client.clone(), app, WorkerFixture::config()).unwrap().start().await.unwrap();
                timeout_at(deadline, call(&client, &probe, n)).await.expect("each waiter is notified");
                worker.stop().await;
            });
            idle.extend((n % 2 == 1).then_some(runtime));
        }
        client
    });

    let are_closed = || async { (info(w, "connected_clients") <= before).then_some(()) };
    eventually("the connections end with their runtimes", are_closed).await;
    assert_eq!(client.queue("default").stats().await.unwrap().succeeded, 6);
}

on_all_stores! {
    each_runtime_keeps_one_connection,
    a_result_arrives_while_other_runtimes_idle,
    consecutive_waits_open_no_further_connections,
    each_test_has_its_own_runtime_and_worker,
}
