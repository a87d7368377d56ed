//! The keys that a listing reads. The sorted set `due` also has members that are not tasks.

use dtq::store::{BATCH, MAX_SCAN, Settlement, TaskQuery, Transition};
use dtq::types::{OnDeadLetter, Status};
use dtq_tests::{World, claim_request, failure, queue, task};

use super::actions::touched;

#[tokio::test]
async fn a_listing_continues_after_more_held_groups_than_one_call_examines() {
    let w = World::redis().await;
    let count = MAX_SCAN + 1;
    let hooks = || (0..count).map(|group| task("hook").ordered(&group.to_string(), OnDeadLetter::Hold).build());
    w.enqueue_new(hooks().chain(hooks()).collect()).await;
    let fail = |delivery| Settlement { delivery, transition: Transition::Failed { failure: failure("no way") } };
    w.store().settle(w.drain(claim_request(BATCH)).await.into_iter().map(fail).collect()).await.unwrap();

    assert_eq!(w.tasks().status(Status::Waiting).list(2 * count).await.unwrap().len(), count);
    assert_eq!(w.tasks().purge_backlog("").await.unwrap().done, count as u64);
}

#[tokio::test]
async fn raw_keys_a_listing_writes_nothing() {
    let w = World::redis().await;
    // Backwards, so that no earlier task affects a later one.
    for status in Status::ALL.into_iter().rev() {
        w.create_as(status, task("a").queue("all").priority(3)).await;
    }
    let writes =
        ["SET", "XADD", "XDEL", "DEL", "XACK", "ZADD", "ZREM", "HSET", "EXPIRE", "PERSIST", "APPEND", "XCLAIM"];
    let steps = touched(&w, &writes, async || {
        let tasks = dtq::Client::with_store(w.store()).queue("all").tasks();
        for tasks in [tasks.clone(), tasks.newest_first()] {
            assert_eq!(dtq_tests::all_pages(&tasks, 2).await.len(), Status::ALL.len());
        }
    })
    .await;
    assert_eq!(steps, [""; 0]);
}

#[tokio::test]
async fn raw_keys_a_listing_of_finished_tasks_sees_no_other_queues_and_no_other_prefix() {
    let w = World::redis().await;
    for name in ["a", "a.b", "a-", "A"] {
        let held = w.running(task("x").queue(name)).await;
        w.succeed(&held).await;
    }
    let _: String = w.server().command(&["SET", "other:{a}:done:5-1796025140123-7", "of another program"]);
    let query = TaskQuery::new(queue("a"), Status::Succeeded, 10);
    assert_eq!(w.list(query).await.len(), 1);
}
