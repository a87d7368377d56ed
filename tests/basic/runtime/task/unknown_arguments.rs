//! A task never runs as if an argument or a field were not there.

use dtq::types::{ErrorKind, Status};
use dtq_tests::{Probe, WorkerFixture, World, eventually, on_all_stores, task};

#[derive(serde::Serialize, serde::Deserialize)]
struct Scope {
    #[serde(default)]
    tenant: Option<u64>,
}

#[dtq::task(removed = ["verbose"])]
async fn tidies(#[state] probe: &Probe, scope: Scope) {
    probe.note(format!("{:?}", scope.tenant));
}

async fn a_task_with_an_unknown_argument_or_field_waits_for_another_worker(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for (payload, name) in [(r#"{"scope":{},"dry_run":true}"#, "dry_run"), (r#"{"scope":{"tennant":7}}"#, "tennant")] {
        let id = w.enqueue(task("tidies").payload(payload)).await;
        let postponed = async || Some(w.record(&id).await).filter(|record| record.status == Status::Delayed);
        let record = eventually("it is postponed", postponed).await;
        let failure = record.last_failure().unwrap();
        assert!(failure.kind == ErrorKind::Undecodable && failure.message.contains(name), "{failure:?}");
    }

    w.enqueue(task("tidies").payload(r#"{"scope":{"tenant":7,"verbose":1},"dry_run":null,"verbose":true}"#)).await;
    fixture.probe.wait_for("Some(7)", 1).await;
    assert_eq!(fixture.probe.notes(), ["Some(7)"]);
    worker.stop().await;
}

on_all_stores!(a_task_with_an_unknown_argument_or_field_waits_for_another_worker);
