//! Leases that are renewed while a handler runs, and leases that are lost.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dtq::prelude::*;
use dtq::store::{Claim, Store};
use dtq::types::Status;
use dtq::types::event::EventKind;
use dtq::{Worker, WorkerConfig};
use dtq_tests::{
    Probe, RealTime, TIMEOUT, WorkerFixture, World, claim_request, eventually, on_both_stores, worker as named,
};
use tokio::sync::oneshot;

const SHORT: Duration = Duration::from_millis(1800);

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
            "in place" => tokio::task::block_in_place(|| std::thread::sleep(PAUSE)),
            _ => tokio::time::sleep(PAUSE).await,
        }
    }
    ctx.attempt()
}

#[dtq::task(max_attempts = 2)]
async fn outlives_its_lease(ctx: &Context, #[state] probe: &Probe) -> String {
    probe.note("runs");
    if ctx.attempt() == 1 {
        ctx.cancelled().await;
        probe.note("cancelled");
    }
    format!("attempt {}", ctx.attempt())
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

/// Runs one handler for two leases (and two heartbeat timeouts) on a worker with one thread, while another worker checks for
/// lost tasks. Returns false if that worker reclaims the task.
async fn keeps_lease(w: &World, how: &str, lease: Duration) -> bool {
    let fixture = WorkerFixture::new(w);
    // Its own store, because its connection uses the runtime that is blocked.
    let config = WorkerFixture::config().lease(lease).heartbeat(lease / 4);
    let apart = Apart::start(w.second_store().await, fixture.app(), config);
    let handle = hogs::enqueue(how.into()).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("runs", 1).await;

    let time = RealTime::of(w);
    let began = Instant::now();
    let mut reclaimed = None;
    while reclaimed.is_none() && began.elapsed() < 2 * lease {
        tokio::time::sleep(lease / 20).await;
        time.tick();
        let sweep = Claim { worker: named("other"), sweep: true, ..claim_request(1) };
        reclaimed = w.claim_with(sweep).await.deliveries.pop();
    }

    fixture.probe.note("stop");
    match &reclaimed {
        Some(delivery) => w.succeed(delivery).await,
        None => assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1),
    }
    apart.stop().await;
    reclaimed.is_none()
}

/// A busy machine can delay a renewal beyond a short lease. A worker that does not renew loses a lease of any length.
async fn hog(w: &World, how: &str) {
    for lease in [SHORT, 4 * SHORT, 16 * SHORT] {
        if keeps_lease(w, how, lease).await {
            return;
        }
    }
    panic!("a healthy worker's task was reclaimed");
}

async fn an_async_handler_keeps_its_lease(w: &World) {
    hog(w, "async").await;
}

async fn a_handler_that_blocks_every_thread_keeps_its_lease(w: &World) {
    hog(w, "sleep").await;
}

async fn a_handler_in_a_busy_loop_keeps_its_lease(w: &World) {
    hog(w, "busy").await;
}

async fn a_handler_that_blocks_in_place_keeps_its_lease(w: &World) {
    hog(w, "in place").await;
}

async fn the_old_worker_of_a_reclaimed_task_is_cancelled_and_its_result_rejected(w: &World) {
    let fixture = WorkerFixture::new(w);
    // Without a second slot, this worker does not check for lost tasks itself.
    let config = WorkerFixture::config().lease(SHORT).cancel_grace(Duration::from_millis(50)).concurrency(1);
    let worker = fixture.worker_with(config).await;
    let handle = outlives_its_lease::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("runs", 1).await;
    // As if the machine of the worker had been suspended: the lease ends before any renewal.
    let other = eventually("the task is reclaimed", || async {
        w.advance(2 * SHORT);
        let look = Claim { worker: named("other"), sweep: true, ..claim_request(1) };
        w.claim_with(Claim { lease: SHORT, ..look }).await.deliveries.pop()
    })
    .await;
    assert_eq!((&other.lease.task_id, other.lease.attempt, other.reclaimed), (handle.id(), 2, true));
    fixture.probe.wait_for("cancelled", 1).await;
    eventually("the first end is refused", || async {
        w.events_of(handle.id()).await.contains(&EventKind::DuplicateAbsorbed).then_some(())
    })
    .await;
    let record = w.record(handle.id()).await;
    assert_eq!((record.attempt, record.result), (2, None), "the new worker's attempt is unchanged");
    worker.stop().await;
}

async fn a_task_of_a_worker_that_vanished_is_run_by_another(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = outlives_its_lease::enqueue().on(&fixture.client).await.unwrap();
    assert_eq!(w.claim_one().await.lease.attempt, 1);
    w.advance(2 * dtq_tests::LEASE);
    let worker = fixture.worker().await;
    let time = RealTime::of(w);
    let result = eventually("it is reclaimed", || async {
        time.tick();
        let record = w.record(handle.id()).await;
        (record.status == Status::Succeeded).then_some(record.result)
    })
    .await;
    assert_eq!(result.unwrap().as_ref(), br#""attempt 2""#);
    worker.stop().await;
}

on_both_stores! {
    an_async_handler_keeps_its_lease,
    a_handler_that_blocks_every_thread_keeps_its_lease,
    a_handler_in_a_busy_loop_keeps_its_lease,
    a_handler_that_blocks_in_place_keeps_its_lease,
    the_old_worker_of_a_reclaimed_task_is_cancelled_and_its_result_rejected,
    a_task_of_a_worker_that_vanished_is_run_by_another,
}
