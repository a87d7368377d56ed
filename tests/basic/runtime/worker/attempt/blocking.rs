//! Async functions that block their thread.

use std::time::Duration;

use dtq::types::Status;
use dtq_tests::{Probe, WorkerFixture, World, on_all_stores};
use tracing::field::Field;
use tracing::{Dispatch, Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// Records the function in each warning about a blocked thread.
struct Warnings(Probe);

impl<S: Subscriber> Layer<S> for Warnings {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if event.metadata().target().ends_with("attempt::blocking") && *event.metadata().level() == Level::WARN {
            event.record(&mut |field: &Field, value: &dyn std::fmt::Debug| {
                if field.name() == "function" {
                    self.0.note(format!("{value:?}").trim_matches('"'));
                }
            });
        }
    }
}

#[dtq::task(timeout = "20ms")]
async fn blocks_past_its_timeout() {
    std::thread::sleep(Duration::from_millis(80));
}

#[dtq::task]
async fn blocks_without_a_timeout() {
    tokio::task::yield_now().await;
    std::thread::sleep(Duration::from_secs(1));
}

async fn a_warning_names_an_async_function_that_blocks_its_thread(w: &World) {
    let fixture = WorkerFixture::new(w);
    let scenario = async {
        let worker = fixture.worker().await;
        fixture
            .reaches(&blocks_past_its_timeout::enqueue().on(&fixture.client).await.unwrap(), Status::Succeeded)
            .await;
        fixture
            .reaches(&blocks_without_a_timeout::enqueue().on(&fixture.client).await.unwrap(), Status::Succeeded)
            .await;
        worker.stop().await;
    };

    // With a single subscriber in the process, `tracing` lets other threads disable its events.
    let _second = Dispatch::new(tracing_subscriber::registry());
    // The subscriber applies only to this thread, so the worker must run here.
    let _guard = tracing::subscriber::set_default(tracing_subscriber::registry().with(Warnings(fixture.probe.clone())));
    tokio::task::block_in_place(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(scenario);
    });
    assert_eq!(fixture.probe.notes(), ["blocks_past_its_timeout", "blocks_without_a_timeout"]);
}

on_all_stores!(a_warning_names_an_async_function_that_blocks_its_thread);
