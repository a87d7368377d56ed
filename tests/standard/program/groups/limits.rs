//! Concurrency limits of groups.

use std::iter::repeat_n;

use dtq::types::Status;
use dtq::types::limits::LimitChanges;
use dtq::types::schedule::OverlapPolicy;
use dtq::{NewSchedule, Recurrence};
use dtq_tests::World;

use super::tasks::{Act, in_turn, many_documents, one_per_tenant, step_of_tenant};
use super::*;
use crate::program::leases::stop_outside_of_a_write;

async fn a_limit_of_one_is_one_with_eight_workers(w: &World) {
    const TASKS: usize = 130;
    let fixture = ProgramFixture::new(w);
    let _workers = workers(&fixture, 8).await;
    one_per_tenant::enqueue_many(repeat_n((1, Act::WaitForRelease), TASKS)).on(&fixture.client).await.unwrap();
    groups_wait(&fixture, &[("1", TASKS as u64 - 1)]).await;
    let listed = fixture.client.queue(QUEUE).tasks().status(Status::Queued).list(TASKS).await.unwrap();
    assert_eq!(listed.len(), TASKS - 1);
    fixture.release();
    first_starts(&fixture, TASKS).await;
    all_end(&fixture).await;
    assert_eq!(fixture.reports(), ["started 1", "ended 1"].repeat(TASKS));
}

async fn the_task_of_a_killed_or_stopped_worker_keeps_one_permit(w: &World) {
    let fixture = ProgramFixture::new(w);
    let first = one_per_tenant::enqueue(1, Act::WaitForRelease).max_attempts(100).on(&fixture.client).await.unwrap();
    let second = one_per_tenant::enqueue(1, Act::Succeed).on(&fixture.client).await.unwrap();
    let next_workers = async || {
        let before = fixture.count("started 1");
        let workers = workers_with(&fixture, 2, SHORT_LEASE).await;
        eventually("the task starts", || async { (fixture.count("started 1") > before).then_some(()) }).await;
        assert_eq!(fixture.events(second.id()).await, [EventKind::Queued]);
        workers
    };
    next_workers().await.into_iter().for_each(Program::kill);
    let stopped = next_workers().await;
    for worker in &stopped {
        stop_outside_of_a_write(&fixture, worker).await;
    }
    let _last = next_workers().await;
    for worker in &stopped {
        worker.signal("CONT");
    }
    fixture.release();
    assert!(first.result(TIMEOUT).await.unwrap() >= 3);
    second.result(TIMEOUT).await.unwrap();
}

/// The workers do not poll, so each start needs the notification from the end of another task.
async fn two_limits_add_no_delay(w: &World) {
    let fixture = ProgramFixture::new(w);
    let _workers = workers(&fixture, 2).await;
    one_per_tenant::enqueue_many((0..90).map(|n| (n / 30, Act::WaitForRelease))).on(&fixture.client).await.unwrap();
    // Two tenants are at their own limit. The third waits for the limit of the task.
    groups_wait(&fixture, &[("0", 29), ("1", 29), ("2", 30)]).await;
    fixture.release();
    all_end(&fixture).await;
}

async fn retries_and_requeues_obey_the_limit_of_their_first_group(w: &World) {
    let fixture = ProgramFixture::new(w);
    // The arguments of these two calls would give them another group.
    let fails = |attempts| one_per_tenant::enqueue(7, Act::FailUntilRelease).group("1").max_attempts(attempts);
    let dead = fails(1).on(&fixture.client).await.unwrap();
    let retried = fails(2).on(&fixture.client).await.unwrap();
    one_per_tenant::enqueue(1, Act::WaitForRelease).on(&fixture.client).await.unwrap();
    let _workers = workers(&fixture, 3).await;
    fixture.reported("started 1").await;
    fixture.client.queue(QUEUE).dead_letters().requeue("to test it").await.unwrap();
    groups_wait(&fixture, &[("1", 2)]).await;
    fixture.release();
    assert_eq!((dead.result(TIMEOUT).await.unwrap(), retried.result(TIMEOUT).await.unwrap()), (1, 2));
}

async fn steps_and_runs_of_schedules_obey_the_limit_of_their_group(w: &World) {
    let fixture = ProgramFixture::new(w);
    let _workers = workers(&fixture, 3).await;
    one_per_tenant::enqueue(1, Act::WaitForRelease).on(&fixture.client).await.unwrap();
    let flows = step_of_tenant::enqueue_many([1, 1, 2]).on(&fixture.client).await.unwrap();
    flows[2].result(TIMEOUT).await.unwrap();
    groups_wait(&fixture, &[("1", 2)]).await;
    let every_second = Recurrence::every(Duration::from_secs(1)).unwrap();
    let schedule = NewSchedule::new("often", every_second, &one_per_tenant::enqueue(1, Act::Succeed)).unwrap();
    fixture.client.schedules().add(schedule.overlap(OverlapPolicy::Skip)).await.unwrap();
    groups_wait(&fixture, &[("1", 3)]).await;
    fixture.release();
    for flow in &flows {
        flow.result(TIMEOUT).await.unwrap();
    }
}

async fn a_changed_limit_applies_to_the_next_start(w: &World) {
    let fixture = ProgramFixture::new(w);
    let queue = fixture.client.queue(QUEUE);
    let limit =
        async |most| queue.set_limits(LimitChanges::new().task_concurrency("one_per_tenant", most), "").await.unwrap();
    let _workers = workers(&fixture, 3).await;
    one_per_tenant::enqueue_many((1..=4).map(|n| (n, Act::WaitForRelease))).on(&fixture.client).await.unwrap();
    groups_wait(&fixture, &[("3", 1), ("4", 1)]).await;
    limit(3).await;
    fixture.reported("started 3").await;
    limit(0).await;
    fixture.release();
    eventually("running tasks end", || async { (stats(&fixture).await.running == 0).then_some(()) }).await;
    another_claim(&fixture).await;
    groups_wait(&fixture, &[("4", 1)]).await;
    limit(1).await;
    all_end(&fixture).await;
}

async fn cancelled_expired_and_purged_tasks_leave_nothing_of_their_groups(w: &World) {
    const TTL: Duration = Duration::from_millis(500);
    let fixture = ProgramFixture::new(w);
    let _workers = workers(&fixture, 3).await;
    let call = |tenant| one_per_tenant::enqueue(tenant, Act::WaitForRelease);
    let tasks = one_per_tenant::enqueue_many([1, 2, 1, 3, 4].map(|n| (n, Act::WaitForRelease)));
    let tasks = tasks.on(&fixture.client).await.unwrap();
    groups_wait(&fixture, &[("1", 1), ("3", 1), ("4", 1)]).await;
    assert_ne!(stored_of_groups(w, &fixture), [""; 0]);
    tasks[3].cancel("not needed").await.unwrap();
    assert_eq!(fixture.client.queue(QUEUE).tasks().backlog().cancel("purged").await.unwrap().done, 2);
    let expires = call(5).ttl(TTL).on(&fixture.client).await.unwrap();
    in_turn::enqueue(0).delay(TTL).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    fixture.release();
    all_end(&fixture).await;
    assert_eq!(expires.status().await.unwrap(), Some(Status::Expired));
    // On SQLite, the next claim deletes the row of an empty group.
    another_claim(&fixture).await;
    assert_eq!(stored_of_groups(w, &fixture), [""; 0]);
}

/// Waits until a worker has run a task without a group.
async fn another_claim(fixture: &ProgramFixture) {
    many_documents::enqueue(0).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
}

/// The keys or rows of groups, permits and waiting tasks.
fn stored_of_groups(w: &World, fixture: &ProgramFixture) -> Vec<String> {
    if !fixture.url.starts_with("redis") {
        let has_rows = |table: &&str| w.tables().numbers(&format!("SELECT count(*) FROM {table}")) != [0];
        let tables = if w.is_postgres() { vec!["turns"] } else { vec!["parked", "round_robin"] };
        return tables.into_iter().filter(has_rows).map(str::to_owned).collect();
    }
    let parts = ["}:groups:", "}:round_robin:", "}:permits:", "}:parked:", "}:eligible"];
    w.server().keys().into_iter().filter(|key| parts.iter().any(|part| key.contains(part))).collect()
}

on_all_stores! {
    a_limit_of_one_is_one_with_eight_workers,
    the_task_of_a_killed_or_stopped_worker_keeps_one_permit,
    two_limits_add_no_delay,
    retries_and_requeues_obey_the_limit_of_their_first_group,
    steps_and_runs_of_schedules_obey_the_limit_of_their_group,
    a_changed_limit_applies_to_the_next_start,
    cancelled_expired_and_purged_tasks_leave_nothing_of_their_groups,
}
