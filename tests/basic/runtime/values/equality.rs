//! Arguments are compared by value, whatever their JSON looks like.

use std::collections::HashMap;
use std::time::Duration;

use dtq::prelude::*;
use dtq::store::{DeclareOutcome, EnqueueOutcome, PruneRequest, ScheduleAction, ScheduleOutcome};
use dtq::types::Status;
use dtq_tests::{DEFAULT, TIMEOUT, TaskBuilder, WorkerFixture, World, every, on_all_stores, queue, task};

/// Returns arguments as Rust writes them. They are long enough to be pruned, and `id` exceeds 64 bits.
fn compact(id: u8) -> String {
    format!(r#"{{"id":1844674407370955161{id},"prices":{{"a":1.0,"é":0.5}},"gift":null,"note":"{}"}}"#, "x".repeat(300))
}

/// Returns the same arguments as a person may write them.
fn by_hand(id: u8) -> String {
    let note = "x".repeat(300);
    format!(
        "{{\n \"note\": \"{note}\", \"prices\": {{\"\\u00e9\": 0.50, \"a\": 1}}, \"id\": 1844674407370955161{id} }}"
    )
}

/// Asserts that the task with the key of `call` has the arguments with this id, and no others.
async fn assert_holds(w: &World, call: impl Fn() -> TaskBuilder, held: u8) {
    for id in [6, 7] {
        let reply = w.enqueue_again(call().payload(by_hand(id))).await;
        assert_eq!(reply.key_owner().map(|(_, other_arguments)| other_arguments), Some(id != held), "{reply:?}");
    }
}

async fn a_key_compares_values_even_after_pruning(w: &World) {
    let keyed = || task("a").key("k");
    let running = w.running(keyed().payload(compact(6))).await;
    assert_holds(w, keyed, 6).await;
    w.succeed(&running).await;
    assert_holds(w, keyed, 6).await;

    let request = PruneRequest { queue: queue(DEFAULT), keep: Some(0), min_age: Duration::ZERO, actor: None };
    assert_eq!(w.store().prune(request).await.unwrap().report.tasks, 1);
    assert_holds(w, keyed, 6).await;
}

async fn a_merged_call_replaces_the_values_that_are_compared(w: &World) {
    for (key, delay) in [("ready", Duration::ZERO), ("delayed", Duration::from_secs(600))] {
        let keyed = || task("a").key(key);
        w.enqueue(keyed().latest(key).payload(compact(6)).delay(delay)).await;
        assert_holds(w, keyed, 6).await;
        w.enqueue_again(task("a").latest(key).payload(compact(7)).delay(delay)).await;
        assert_holds(w, keyed, 7).await;
    }
    w.retry(&w.claim_one().await, Duration::from_secs(600)).await;
    assert_holds(w, || task("a").key("ready"), 7).await;
}

async fn a_requeue_replaces_the_values_that_are_compared(w: &World) {
    let keyed = || task("a").key("k");
    let dead = w.create_as(Status::DeadLettered, keyed().payload(compact(6))).await.id;
    w.client().requeue([dead]).arguments(compact(7)).send("corrected").await.unwrap();
    assert_holds(w, keyed, 7).await;
}

#[dtq::task(idempotency_key = "{name}")]
async fn counts_rounds(flow: &Flow, name: String, round: u8) -> u8 {
    if round == 0 { flow.continue_as_new(counts_rounds::enqueue(name, 1)).await } else { round }
}

async fn continue_as_new_keeps_the_values_that_are_compared(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let call = |round| counts_rounds::enqueue("a".into(), round).on(&fixture.client);
    call(0).await.unwrap().result(TIMEOUT).await.unwrap();
    assert!(matches!(call(1).await, Err(EnqueueError::OtherArguments { .. })));
    let again = task("counts_rounds").key("a").payload(r#"{ "round": 0, "name": "a" }"#);
    assert!(matches!(w.enqueue_again(again).await, EnqueueOutcome::Existing { other_arguments: false, .. }));
    worker.stop().await;
}

/// Each such map has its own order.
fn basket() -> HashMap<u32, u32> {
    (0..32).map(|item| (item, 1)).collect()
}

#[dtq::task(idempotency_key = "{order}")]
async fn prices_basket(order: u8, items: HashMap<u32, u32>) -> usize {
    usize::from(order) + items.len()
}

#[dtq::task]
async fn buys_basket(flow: &Flow) -> Result<usize, TaskError> {
    Ok(flow.run(prices_basket::enqueue(0, basket())).await?)
}

async fn workflows_share_a_keyed_step_with_equal_maps(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for _ in 0..2 {
        assert_eq!(buys_basket::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap(), 32);
    }
    worker.stop().await;
}

#[dtq::task(batch(size = 2, wait = "1h"))]
async fn ships_baskets(_items: HashMap<u32, u32>, #[each] orders: Vec<u8>) -> usize {
    orders.len()
}

async fn tasks_with_equal_maps_share_a_batch(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handles = ships_baskets::enqueue_many([(basket(), 1), (basket(), 2)]).on(&fixture.client).await.unwrap();
    assert_eq!(handles[0].result(TIMEOUT).await.unwrap(), 2);
    worker.stop().await;
}

async fn a_schedule_with_equal_arguments_is_the_same_schedule(w: &World) {
    let spec = |id, payload: &'static str| dtq_tests::with!(every(60, id), payload = payload.into());
    let [first, equal, other] = [r#"{"a":1,"b":2}"#, r#"{"b": 2, "a": 1}"#, r#"{"a":1,"b":3}"#];

    let id = w.add(spec("added", first)).await;
    let add = async |payload| w.change_schedule(&id, ScheduleAction::Add(spec("added", payload))).await;
    assert_eq!([add(equal).await, add(other).await], [ScheduleOutcome::Done, ScheduleOutcome::Exists]);

    let (stamp, _) = w.declare(&[spec("declared", first)], None).await;
    let declare = async |payload| w.declare(&[spec("declared", payload)], Some(stamp)).await.1;
    assert_eq!([declare(equal).await, declare(other).await], [DeclareOutcome::Stored, DeclareOutcome::Outdated]);
}

on_all_stores! {
    a_key_compares_values_even_after_pruning,
    a_merged_call_replaces_the_values_that_are_compared,
    a_requeue_replaces_the_values_that_are_compared,
    continue_as_new_keeps_the_values_that_are_compared,
    workflows_share_a_keyed_step_with_equal_maps,
    tasks_with_equal_maps_share_a_batch,
    a_schedule_with_equal_arguments_is_the_same_schedule,
}
