//! A program's `tracing` layer runs inside the loops of a worker, and may panic there.

use dtq::TaskError;
use dtq::types::Status;
use dtq_tests::{Probe, WorkerFixture, World, on_all_stores};
use tracing::{Dispatch, Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// Panics when the settle loop logs a failed task.
struct PanickingLayer(Probe);

impl<S: Subscriber> Layer<S> for PanickingLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if event.metadata().target().ends_with("::settle") && *event.metadata().level() == Level::ERROR {
            self.0.note("panicked");
            panic!("a bug in the layer");
        }
    }
}

#[dtq::task]
async fn ends_with_the_others(#[state] probe: &Probe, fails: bool) -> Result<(), TaskError> {
    probe.note("started");
    probe.gate().await;
    if fails { Err(TaskError::permanent("as requested")) } else { Ok(()) }
}

async fn a_panic_while_settling_drops_no_waiting_settlement(w: &World) {
    // More than one batch.
    const TASKS: usize = 200;
    let fixture = WorkerFixture::new(w);
    let handles = ends_with_the_others::enqueue_many((0..TASKS).map(|n| n == 0)).on(&fixture.client).await.unwrap();
    let scenario = async {
        let worker = fixture.worker_with(WorkerFixture::config().concurrency(TASKS)).await;
        fixture.probe.wait_for("started", TASKS).await;
        fixture.probe.open(TASKS);
        fixture.reaches(&handles[0], Status::DeadLettered).await;
        for handle in &handles[1..] {
            fixture.reaches(handle, Status::Succeeded).await;
        }
        assert!(worker.stop().await.drained);
    };

    // With a single subscriber in the process, `tracing` lets other threads disable its events.
    let _second = Dispatch::new(tracing_subscriber::registry());
    // The subscriber applies only to this thread, so the worker must run here.
    let _guard =
        tracing::subscriber::set_default(tracing_subscriber::registry().with(PanickingLayer(fixture.probe.clone())));
    tokio::task::block_in_place(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(scenario);
    });
    assert!(fixture.probe.count("panicked") > 0);
}

on_all_stores!(a_panic_while_settling_drops_no_waiting_settlement);
