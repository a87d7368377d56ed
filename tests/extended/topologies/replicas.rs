//! The option `replicas` of a URL.

use std::sync::Arc;
use std::time::Duration;

use dtq::store::Store;
use dtq_tests::{Cluster, DEFAULT, Sentinels, eventually, promptly, queue, replication};
use futures_util::future::join_all;

use super::{enqueue, store, store_within};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_loses_only_tasks_that_no_replica_confirmed() {
    let mut servers = Sentinels::start(1).unwrap();
    let plain = store(&servers.url());
    let url = format!("{}?replicas=1", servers.url());
    let confirmed = enqueue(&store(&url), DEFAULT).await.unwrap();
    replication::cut(&servers.replicas()[0]).unwrap();
    let unconfirmed = enqueue(&plain, DEFAULT).await.unwrap();
    let impatient = store_within(&url, Duration::from_secs(1));
    let errors = eventually("concurrent calls all name the reason", || async {
        let replies = join_all((0..5).map(|_| enqueue(&impatient, DEFAULT))).await;
        let errors: Vec<_> = replies.into_iter().map(Result::unwrap_err).collect();
        errors.iter().all(|error| error.to_string().contains("replicas=1 was not reached")).then_some(errors)
    });
    assert!(errors.await.iter().all(|error| error.is_transient() && error.may_be_applied()));
    servers.kill_primary().unwrap();
    servers.fail_over().unwrap();
    assert!(plain.get(&confirmed).await.unwrap().is_some());
    assert!(plain.get(&unconfirmed).await.unwrap().is_none());
}

/// Returns a primary with one task whose replica is cut off, and a store whose enqueues wait for that replica.
async fn without_its_replica() -> (Cluster, Arc<dyn Store>) {
    let cluster = Cluster::with_replicas(1).unwrap();
    let store = store_within(&format!("{}?replicas=1", cluster.url()), Duration::from_secs(600));
    enqueue(&store, DEFAULT).await.unwrap();
    replication::cut(&cluster.replicas()[0]).unwrap();
    (cluster, store)
}

/// Waits until one client is blocked on the primary.
async fn until_blocked(what: &str, cluster: &Cluster) {
    eventually(what, || async { (cluster.nodes()[0].info("blocked_clients").unwrap() == "1").then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_enqueue_that_waits_delays_no_other_call_and_waits_again_on_a_new_connection() {
    let (cluster, store) = without_its_replica().await;
    let producer = store.clone();
    let waiting = tokio::spawn(async move { enqueue(&producer, DEFAULT).await });
    until_blocked("the enqueue waits", &cluster).await;
    assert_eq!(promptly("another call", store.queue_status(&queue(DEFAULT))).await.unwrap().stats.queued, 2);
    cluster.nodes()[0].query::<()>("CLIENT KILL TYPE normal").unwrap();
    until_blocked("the enqueue waits again", &cluster).await;
    replication::restore(&cluster.replicas()[0]).unwrap();
    promptly("the replica confirms", waiting).await.unwrap().unwrap();
    assert_eq!(store.queue_status(&queue(DEFAULT)).await.unwrap().stats.queued, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_enqueue_that_is_no_longer_polled_while_it_waits_blocks_no_other() {
    let (cluster, store) = without_its_replica().await;

    let mut parked = Box::pin(enqueue(&store, DEFAULT));
    tokio::select! {
        reply = &mut parked => panic!("the enqueue did not wait: {reply:?}"),
        () = until_blocked("the enqueue waits", &cluster) => {}
    }
    replication::restore(&cluster.replicas()[0]).unwrap();
    promptly("another enqueue", enqueue(&store, DEFAULT)).await.unwrap();
    parked.await.unwrap();
}
