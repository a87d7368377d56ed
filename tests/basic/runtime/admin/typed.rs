//! Typed listings, in the order of enqueueing.

use std::time::Duration;

use dtq::admin::TaskChanges;
use dtq::store::Transition;
use dtq::types::Status;
use dtq::{ActionOutcome, TaskList};
use dtq_tests::{World, on_all_stores, task};

const HOUR: Duration = Duration::from_secs(3600);

#[dtq::task(aliases = ["compile_docs"])]
async fn build_docs(_project: u32, number: u32) -> u32 {
    number
}

/// Reads pages of two.
async fn numbers(list: &TaskList<build_docs>) -> Vec<u32> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let page = list.page(after.as_ref(), 2).await.unwrap();
        all.extend(page.rows.iter().map(|row| row.args().unwrap().number));
        after = page.next;
        if after.is_none() {
            assert_eq!(list.count().await.unwrap(), all.len() as u64);
            return all;
        }
    }
}

async fn pages_follow_the_order_of_enqueueing_across_statuses(w: &World) {
    let client = w.client();
    let call = |number| build_docs::enqueue(7, number).group("7").on(&client);
    // The keys are from before the task had an alias.
    let old_call = |number| task("build_docs").group("7").payload(format!(r#"{{"project":7,"number":{number}}}"#));
    w.enqueue(old_call(1).unique("a/b")).await;
    w.settle(&w.claim_one().await, Transition::Succeeded { result: Some("1".into()) }).await;
    w.enqueue(old_call(2).unique("a/b")).await;
    w.claim_one().await;
    // Tasks of different priorities are ordered only by the milliseconds in their ids.
    w.advance(Duration::from_secs(1));
    w.enqueue(old_call(3).priority(1).key("a/b")).await;
    w.advance(Duration::from_secs(1));
    call(4).priority(9).delay(HOUR).await.unwrap();
    w.advance(Duration::from_secs(1));
    w.enqueue(task("compile_docs").group("7").payload(r#"{"project":7,"number":5}"#)).await;
    call(6).group("8").await.unwrap();
    call(7).queue("other").await.unwrap();
    call(8).retention(Duration::ZERO).await.unwrap().cancel("").await.unwrap();
    w.enqueue(task("other").group("7").key("a/b")).await;

    let all = || build_docs::tasks().on(&client);
    assert_eq!(numbers(&all()).await, [1, 2, 3, 4, 5, 6]);
    assert_eq!(numbers(&all().group("7").newest_first()).await, [5, 4, 3, 2, 1]);
    assert_eq!(numbers(&all().key("a/b")).await, [1, 2, 3]);
    assert_eq!(numbers(&all().key("a/b").group("7").unfinished()).await, [2, 3]);
    assert_eq!(numbers(&all().status(Status::Delayed)).await, [4]);
    assert_eq!(numbers(&all().queue("other")).await, [7]);
    assert!(numbers(&all().queue("unknown")).await.is_empty());
    assert!(all().page(None, 2).await.unwrap().rows.iter().map(|row| row.output().unwrap()).eq([Some(1), None]));
}

async fn arguments_that_cannot_be_decoded_spoil_only_their_row(w: &World) {
    let id = w.enqueue(task("build_docs").payload("{}")).await;
    let page = build_docs::tasks().on(&w.client()).page(None, usize::MAX).await.unwrap();
    assert!(page.rows[0].args().err().unwrap().to_string().contains(&id.to_string()));
}

async fn actions_reach_exactly_the_listed_tasks(w: &World) {
    let client = w.client();
    let listed = [task("build_docs").group("7").key("k"), task("compile_docs").group("7")];
    let others = [task("build_docs").group("8"), task("other").group("7")];
    let ids = w.enqueue_new(listed.into_iter().chain(others).map(dtq_tests::TaskBuilder::build).collect()).await;
    let group = build_docs::tasks().group("7").on(&client);

    assert_eq!(group.change(TaskChanges::new().priority(1), "").await.unwrap().done, 2);
    assert_eq!(
        build_docs::by_key("k").on(&client).change(TaskChanges::new().delay(HOUR), "").await.unwrap(),
        ActionOutcome::Done
    );
    assert_eq!(group.clone().status(Status::Delayed).cancel("").await.unwrap().done, 1);
    assert_eq!(group.cancel("").await.unwrap().done, 1);
    for (id, is_listed) in ids.iter().zip([true, true, false, false]) {
        assert_eq!(w.status(id).await == Status::Cancelled, is_listed);
    }
}

async fn an_operators_listing_of_a_small_group_examines_only_that_group(w: &World) {
    w.enqueue_many(50, || task("a").group("other")).await;
    w.enqueue_many(5, || task("a").group("7")).await;
    let tasks = w.client().tasks().group("7");
    assert_eq!(tasks.count().await.unwrap(), 5);
    assert_eq!(tasks.progress().scanned.load(std::sync::atomic::Ordering::Relaxed), 5);
}

on_all_stores! {
    pages_follow_the_order_of_enqueueing_across_statuses,
    arguments_that_cannot_be_decoded_spoil_only_their_row,
    actions_reach_exactly_the_listed_tasks,
    an_operators_listing_of_a_small_group_examines_only_that_group,
}
