//! The keys that a requeue writes, and the order of the writes.

use dtq_tests::World;

use super::actions::{dead, listed, of_task, touched};

#[tokio::test]
async fn raw_keys_a_requeued_task_has_no_time_to_live_and_no_letter() {
    let w = World::redis().await;
    let id = dead(&w).await;
    w.requeue(&id).await;
    assert_eq!(of_task(&w, &id), [""; 0], "its record is among those of unfinished tasks");
    assert_eq!(w.server().command::<i64>(&["PTTL", "dtq:{default}:tasks"]), -1);
    assert_eq!(listed(&w), 0);
}

#[tokio::test]
async fn raw_keys_write_order_of_a_requeue() {
    let w = World::redis().await;
    let id = dead(&w).await;
    let names = ["HSET", "XADD", "XDEL", "XACK"];
    let steps = touched(&w, &names, async || w.requeue(&id).await).await;
    let expected = [
        "XDEL dtq:{default}:dead",
        "XDEL dtq:{default}:unfinished_sagas",
        "XADD dtq:{default}:p5",
        "HSET dtq:{default}:tasks",
        "XADD dtq:{default}:audit",
        "XADD dtq:{default}:events",
    ];
    assert_eq!(steps, expected);
}
