//! Keys belong to a task name, and stay valid while the task is renamed.

use dtq::store::EnqueueOutcome;
use dtq_tests::{DEFAULT, Reply, TaskBuilder, World, existing, in_progress, on_all_stores, queue, task};

pub(crate) fn old() -> TaskBuilder {
    task("old")
}

pub(crate) fn renamed() -> TaskBuilder {
    task("new").alias("old")
}

async fn each_name_has_its_own_idempotency_keys(w: &World) {
    // The names sort around the separator of stored keys.
    let names = ["a", "a-b", "a0", "b"];
    let ids = w.enqueue_new(names.map(|name| task(name).key("x/y").build()).into()).await;
    w.enqueue(task("a1").key("other")).await;
    let found = w.store().find_by_key(&queue(DEFAULT), "x/y").await.unwrap().idempotent;
    assert!(found.keys().eq(names) && found.values().eq(&ids), "{found:?}");
    assert_eq!(w.record(&ids[0]).await.idempotency_key.as_deref(), Some("x/y"));
}

async fn both_versions_of_a_renamed_task_share_idempotency_keys(w: &World) {
    for (key, first, second) in [("1", old(), renamed()), ("2", renamed(), old())] {
        let running = w.running(first.key(key)).await;
        let id = &running.lease.task_id;
        assert_eq!(w.enqueue_again(second.clone().key(key)).await, in_progress(id));
        w.succeed(&running).await;
        assert_eq!(w.enqueue_again(second.key(key)).await, existing(id));
    }
}

async fn both_versions_of_a_renamed_task_share_unique_keys(w: &World) {
    for (first, second) in [(old(), renamed()), (renamed(), old())] {
        let running = w.running(first.unique("k")).await;
        assert_eq!(w.enqueue_again(second.clone().unique("k")).await, existing(&running.lease.task_id));
        w.succeed(&running).await;

        let next: EnqueueOutcome = w.enqueue_again(second.unique("k")).await;
        assert!(next.is_new());
        w.cancel(next.id()).await;
    }
}

on_all_stores! {
    each_name_has_its_own_idempotency_keys,
    both_versions_of_a_renamed_task_share_idempotency_keys,
    both_versions_of_a_renamed_task_share_unique_keys,
}
