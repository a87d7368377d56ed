//! The locks and round trips of the native store. The `postgres-native` part runs the shared checks on it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dtq::PostgresOptions;
use dtq::store::{RenewOutcome, Settlement, Transition};
use dtq::types::limits::LimitChanges;
use dtq::types::{OnDeadLetter, Status};
use dtq_tests::{Proxy, Reply, World, eventually, promptly, task};

use super::KINDS;

/// Stops a call after it has read and before it writes, and then starts another one. Both continue once that has to wait, too.
async fn interleave<A, B>(w: &World, first: impl Future<Output = A>, second: impl Future<Output = B>) -> (A, B) {
    let [blocker, observer] = [(); 2].map(|()| w.schema().unwrap().session());
    let sql = "SELECT pid FROM pg_stat_activity WHERE application_name = current_schema AND wait_event_type = 'Lock'";
    let waiting =
        async |count| eventually("the calls wait", async || (observer.run(sql).len() >= count).then_some(())).await;
    blocker.run("BEGIN; LOCK changes IN SHARE MODE");
    let second = async {
        waiting(1).await;
        second.await
    };
    let release = async {
        waiting(2).await;
        blocker.run("COMMIT");
    };
    let (first, second, ()) = tokio::join!(first, second, release);
    (first, second)
}

#[tokio::test]
async fn two_calls_take_neither_the_same_key_nor_the_last_place() {
    let w = World::native_postgres().await;
    w.enqueue(task("a")).await;
    let unique = || task("a").unique("key");
    let (first, second) = interleave(&w, w.enqueue(unique()), w.enqueue_again(unique())).await;
    assert_eq!(second.id(), &first);

    w.set_limits(LimitChanges::new().depth(3)).await;
    interleave(&w, w.enqueue(task("a")), w.enqueue_again(task("a"))).await;
    assert_eq!(w.stats().await.queued, 3);
}

#[tokio::test]
async fn two_claims_do_not_take_the_last_permit() {
    let w = World::native_postgres().await;
    w.set_limits(LimitChanges::new().concurrency(1)).await;
    w.enqueue_many(2, || task("a")).await;
    let (first, second) = interleave(&w, w.claim(1), w.claim(1)).await;
    assert_eq!((first.len(), second.len()), (1, 0));
}

#[tokio::test]
async fn a_task_does_not_wait_for_one_that_ends_meanwhile() {
    let w = World::native_postgres().await;
    let ordered = || task("a").ordered("group", OnDeadLetter::Release);
    let running = w.running(ordered()).await;
    let ((), follower) = interleave(&w, w.succeed(&running), w.enqueue(ordered())).await;
    assert_eq!(w.status(&follower).await, Status::Queued);
}

#[tokio::test]
async fn plain_tasks_and_renewals_do_not_wait_for_the_lock_of_their_queue() {
    let w = World::native_postgres().await;
    let keyed = w.running(task("a").unique("key")).await;
    let blocker = w.schema().unwrap().session();
    blocker.run("BEGIN; SELECT FROM queues FOR NO KEY UPDATE");
    promptly("the calls end", async {
        w.succeed(&w.running(task("a")).await).await;
        assert_eq!(w.renew(&[&keyed.lease]).await, [RenewOutcome::Renewed]);
    })
    .await;
}

#[tokio::test]
async fn each_kind_of_task_takes_three_statements() {
    let w = World::native_postgres().await;
    let (url, statements) = (w.schema().unwrap().url(), Arc::new(AtomicUsize::new(0)));
    let w = w.through(&url, PostgresOptions::default().count_round_trips(Arc::clone(&statements)));
    for (name, kind) in KINDS {
        w.enqueue(kind(0)).await;
        w.store()
            .settle(vec![Settlement {
                delivery: w.claim_one().await,
                transition: Transition::Succeeded { result: None },
            }])
            .await
            .unwrap();
        assert_eq!(statements.swap(0, Ordering::Relaxed), 3, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_whose_reply_is_lost_is_in_doubt() {
    let w = World::native_postgres().await;
    let proxy = Proxy::to(w.schema().unwrap().port()).await.unwrap();
    let url = w.schema().unwrap().url_at(proxy.port());
    let w = w.through(&url, PostgresOptions::default());
    proxy.lose_reply_to("enqueue");
    let error = w.store().enqueue(vec![task("a").build()]).await.unwrap_err();
    assert!(error.is_transient() && error.may_be_applied(), "{error}");
    eventually("the task is stored", async || (w.stats().await.queued == 1).then_some(())).await;
}
