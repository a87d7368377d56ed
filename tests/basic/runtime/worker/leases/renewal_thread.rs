//! A dedicated thread renews leases and sends heartbeats, even if handlers block the worker's runtime.

use std::sync::Arc;
use std::time::Duration;

use dtq::prelude::*;
use dtq::store::{Claim, Store};
use dtq::{Worker, WorkerConfig};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, claim_request, eventually, on_all_stores, worker as named};
use tokio::sync::oneshot;

/// The shortest lease that has room for four heartbeats. The heartbeat timeout is just as long.
const LEASE: Duration = Duration::from_millis(400);

/// Works until the test notes "stop", in one of the ways that block the threads of a runtime.
#[dtq::task]
async fn hogs(ctx: &Context, #[state] probe: &Probe, how: String) -> u32 {
    const PAUSE: Duration = Duration::from_millis(10);
    probe.note("runs");
    while probe.count("stop") == 0 {
        match how.as_str() {
            "sleep" => std::thread::sleep(PAUSE),
            // Yields to other processes, but not to its own runtime.
            "busy" => std::thread::yield_now(),
            _ => tokio::task::block_in_place(|| std::thread::sleep(PAUSE)),
        }
    }
    ctx.attempt()
}

/// A worker on its own thread, with a runtime that has only one thread.
struct Apart {
    stop: oneshot::Sender<()>,
    thread: std::thread::JoinHandle<()>,
}

impl Apart {
    fn start(store: Arc<dyn Store>, app: App, config: WorkerConfig) -> Self {
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
            runtime.block_on(async {
                let worker = Worker::new(Client::with_store(store), app, config).unwrap().start().await.unwrap();
                stopped.await.unwrap();
                worker.stop().await;
            });
        });
        Self { stop, thread }
    }

    async fn stop(self) {
        self.stop.send(()).unwrap();
        tokio::task::spawn_blocking(|| self.thread.join().unwrap()).await.unwrap();
    }
}

/// Runs one handler for two leases on a worker with one thread, while another worker checks for lost tasks.
///
/// The store's clock moves only after each heartbeat, so it never outruns the renewal thread on a busy machine.
async fn assert_keeps_lease(w: &World, how: &str) {
    let has_running_clock = !w.slack().is_zero();
    if has_running_clock {
        w.server().stop_clock(w.now());
    }
    let fixture = WorkerFixture::new(w);
    // Its own store, because its connection uses the runtime that is blocked.
    let apart = Apart::start(w.second_store().await, fixture.app(), WorkerFixture::config().lease(LEASE));
    let handle = hogs::enqueue(how.into()).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("runs", 1).await;

    let mut previous = None;
    for step in 0..16 {
        let heartbeat = || async {
            let at = fixture.client.workers().await.unwrap().pop()?.last_heartbeat_at;
            (Some(at) > previous).then_some(at)
        };
        previous = Some(eventually("another heartbeat", heartbeat).await);
        w.advance(LEASE / 8);
        let sweep = Claim { worker: named("other"), sweep: true, ..claim_request(1) };
        assert!(w.claim_with(sweep).await.deliveries.is_empty(), "the task was reclaimed in step {step}");
    }

    fixture.probe.note("stop");
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
    apart.stop().await;
}

async fn a_handler_that_blocks_every_thread_keeps_its_lease(w: &World) {
    assert_keeps_lease(w, "sleep").await;
}

async fn a_handler_in_a_busy_loop_keeps_its_lease(w: &World) {
    assert_keeps_lease(w, "busy").await;
}

async fn a_handler_that_blocks_in_place_keeps_its_lease(w: &World) {
    assert_keeps_lease(w, "in place").await;
}

on_all_stores! {
    a_handler_that_blocks_every_thread_keeps_its_lease,
    a_handler_in_a_busy_loop_keeps_its_lease,
    a_handler_that_blocks_in_place_keeps_its_lease,
}
