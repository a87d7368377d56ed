//! One group does not delay the others.

use std::iter::repeat_n;

use dtq::types::limits::LimitChanges;
use dtq_tests::World;

use super::tasks::{Act, in_turn, one_per_tenant};
use super::*;

const MANY: usize = 10_000;

async fn a_large_group_at_its_limit_lets_another_start_next(w: &World) {
    let fixture = ProgramFixture::new(w);
    let many =
        one_per_tenant::enqueue_many(repeat_n((1, Act::WaitForRelease), MANY)).on(&fixture.client).await.unwrap();
    let _workers = workers(&fixture, 3).await;
    fixture.reported("started 1").await;
    let other = one_per_tenant::enqueue(2, Act::Succeed).on(&fixture.client).await.unwrap();
    assert_eq!(first_starts(&fixture, 2).await, [many[0].id().clone(), other.id().clone()]);
}

async fn with_one_slot_the_task_behind_a_large_group_starts_second(w: &World) {
    let fixture = ProgramFixture::new(w);
    fixture.client.queue(QUEUE).set_limits(LimitChanges::new().concurrency(1), "one slot").await.unwrap();
    let tasks = in_turn::enqueue_many(repeat_n(1, MANY).chain([2])).on(&fixture.client).await.unwrap();
    let _workers = workers(&fixture, 3).await;
    assert_eq!(first_starts(&fixture, 3).await, [0, MANY, 1].map(|n| tasks[n].id().clone()));
}

async fn new_groups_delay_an_old_one_by_one_round_at_most(w: &World) {
    // More than one claim reads.
    const GROUPS: usize = 2_000;
    let fixture = ProgramFixture::new(w);
    let new = || (1..).take(GROUPS);
    // The old group has the first task and the last one. Some new groups have a second task, too.
    let tenants = [0].into_iter().chain(new()).chain(new().step_by(100)).chain([0]);
    let tasks = in_turn::enqueue_many(tenants).on(&fixture.client).await.unwrap();
    let _workers = workers(&fixture, 3).await;
    let started = first_starts(&fixture, GROUPS + 2).await;
    assert_eq!([&started[0], &started[GROUPS + 1]], [tasks[0].id(), tasks.last().unwrap().id()]);
}

on_all_stores! {
    a_large_group_at_its_limit_lets_another_start_next,
    with_one_slot_the_task_behind_a_large_group_starts_second,
    new_groups_delay_an_old_one_by_one_round_at_most,
}
