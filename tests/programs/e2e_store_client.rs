//! Calls a store directly until it is killed: `e2e_store_client ROLE STORE`. `dtq_tests::Role` describes the roles.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test program fails by panicking")]

use std::sync::Arc;

use dtq_core::store::{Claim, Settlement, Store, Transition};
use dtq_tests::{Reply, claim_request, task};

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments: Vec<_> = std::env::args().collect();
    let store = open(&arguments[2]);
    match arguments[1].as_str() {
        "Produce" => produce(store.as_ref()).await,
        "Work" => work(store.as_ref()).await,
        "Hold" => hold(store.as_ref()).await,
        other => panic!("unknown role {other}"),
    }
}

#[allow(clippy::print_stdout, reason = "the parent reads its reports from there")]
fn report(id: &dtq::types::TaskId) {
    println!("{id}");
}

fn open(place: &str) -> Arc<dyn Store> {
    let url = if place.contains("://") { place.to_owned() } else { format!("sqlite:{place}") };
    Arc::clone(dtq::Client::connect(&url).unwrap().store())
}

async fn produce(store: &dyn Store) {
    loop {
        for reply in store.enqueue(vec![task("quick").build()]).await.unwrap() {
            report(reply.id());
        }
    }
}

async fn work(store: &dyn Store) {
    let worker = dtq::types::worker::WorkerId::random();
    loop {
        let claimed = store.claim(Claim { worker: worker.clone(), ..claim_request(5) }).await.unwrap();
        if claimed.deliveries.is_empty() && !claimed.more {
            return;
        }
        for delivery in claimed.deliveries {
            let id = delivery.lease.task_id.clone();
            let transition = Transition::Succeeded { result: Some("1".into()) };
            store.settle(vec![Settlement { delivery, transition }]).await.unwrap();
            report(&id);
        }
    }
}

async fn hold(store: &dyn Store) {
    for delivery in store.claim(claim_request(3)).await.unwrap().deliveries {
        report(&delivery.lease.task_id);
    }
    std::future::pending::<()>().await;
}
