//! Keys belong to a task name.

use dtq_tests::{DEFAULT, World, on_all_stores, queue, task};

async fn each_name_has_its_own_idempotency_keys(w: &World) {
    // The names sort around the separator of stored keys.
    let names = ["a", "a-b", "a0", "b"];
    let ids = w.enqueue_new(names.map(|name| task(name).key("x/y").build()).into()).await;
    w.enqueue(task("a1").key("other")).await;
    let found = w.store().find_by_key(&queue(DEFAULT), "x/y").await.unwrap().idempotent;
    assert!(found.keys().eq(names) && found.values().eq(&ids), "{found:?}");
    assert_eq!(w.record(&ids[0]).await.idempotency_key.as_deref(), Some("x/y"));
}

on_all_stores! {
    each_name_has_its_own_idempotency_keys,
}
