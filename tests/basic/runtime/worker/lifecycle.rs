//! Starting a worker, and how long other clients see it.

use std::time::Duration;

use dtq::types::event::EventKind;
use dtq::types::worker::WorkerId;
use dtq::{Worker, WorkerConfig};
use dtq_tests::{Probe, WorkerFixture, World, eventually, on_all_stores, queue};

async fn event(w: &World, kind: EventKind, id: &WorkerId) {
    eventually(&format!("{kind} of {id}"), || async {
        let events = w.events(&[queue("default")]).await;
        events.iter().any(|event| event.kind == kind && event.worker.as_ref() == Some(id)).then_some(())
    })
    .await;
}

async fn a_worker_is_listed_while_it_works_and_not_after(w: &World) {
    let fixture = WorkerFixture::new(w);
    let config = WorkerFixture::config().queues([queue("high"), queue("low")]).concurrency(3);
    let one = fixture.worker_with(config).await;
    let other = fixture.worker().await;
    event(w, EventKind::WorkerStarted, one.id()).await;
    event(w, EventKind::WorkerStarted, other.id()).await;
    let listed = fixture.client.workers().await.unwrap();
    assert_eq!(listed.len(), 2);
    let info = listed.into_iter().find(|info| info.id == *one.id()).unwrap();
    assert_eq!((info.queues, info.concurrency, info.running), (vec![queue("high"), queue("low")], 3, 0));
    let id = one.id().clone();
    one.stop().await;
    let left: Vec<_> = fixture.client.workers().await.unwrap().into_iter().map(|info| info.id).collect();
    assert_eq!(left, [other.id().clone()], "it took its leave before `stop` returned");
    event(w, EventKind::WorkerStopped, &id).await;
    other.stop().await;
    assert!(fixture.client.workers().await.unwrap().is_empty());
}

async fn every_start_has_an_identity_of_its_own(w: &World) {
    let fixture = WorkerFixture::new(w);
    let first = fixture.worker().await;
    let id = first.id().clone();
    first.stop().await;
    let second = fixture.worker().await;
    assert_ne!(*second.id(), id);
    second.stop().await;
}

async fn a_worker_does_not_start_with_settings_that_cannot_work(w: &World) {
    let fixture = WorkerFixture::new(w);
    let start = |config| Worker::new(fixture.client.clone(), fixture.app(), config);
    for (config, words) in [
        (WorkerConfig::new().concurrency(0), "concurrency is 0"),
        (WorkerConfig::new().lease(Duration::from_millis(99)), "between 100ms and 1day"),
        (WorkerConfig::new().weighted_queues([(queue("a"), 0)]), "weight 0"),
    ] {
        let text = start(config).unwrap_err().to_string();
        assert!(text.contains(words), "{text}");
    }
    let worker = start(WorkerConfig::new()).unwrap();
    assert!(worker.registry().queues().contains(&queue("default")), "without queues it reads those that tasks name");
}

#[dtq::task]
async fn stands_at_the_gate(#[state] probe: &Probe) {
    probe.note("at the gate");
    probe.gate().await;
}

/// The thread that renews leases must not outlive the runtime of its tasks.
async fn a_worker_whose_runtime_is_gone_is_gone(w: &World) {
    let fixture = WorkerFixture::new(w);
    stands_at_the_gate::enqueue().on(&fixture.client).await.unwrap();
    let worker = Worker::new(fixture.client.clone(), fixture.app(), WorkerFixture::config()).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let running = runtime.spawn(worker.start()).await.unwrap().unwrap();
    fixture.probe.wait_for("at the gate", 1).await;
    let listed = || async { (w.store().fleet().await.unwrap().workers.len() == 1).then_some(()) };
    eventually("it is listed", listed).await;
    runtime.shutdown_background();
    drop(running);
    eventually("it takes its leave", || async { w.store().fleet().await.unwrap().workers.is_empty().then_some(()) })
        .await;
}

on_all_stores! {
    a_worker_is_listed_while_it_works_and_not_after,
    every_start_has_an_identity_of_its_own,
    a_worker_does_not_start_with_settings_that_cannot_work,
    a_worker_whose_runtime_is_gone_is_gone,
}
