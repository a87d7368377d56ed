//! The store's clock is set back. A wait that began in the future begins again, and no wait gets shorter.

use std::time::Duration;

use dtq::store::{BATCH, Claim, DECLARATION_TTL, DeclaredLimits, RunOutcome};
use dtq::types::limits::{GroupLimits, LimitChanges, Rate};
use dtq::types::{Status, UniqueMode};
use dtq_tests::{LEASE, NIGHTLY, World, claim_request, due_run, every, info, on_all_stores, task, worker};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// The length of the waits in these tests.
const WAIT: Duration = Duration::from_secs(600);

/// Returns the number of tasks that start now, including reclaimed ones. They succeed at once.
async fn started(w: &World) -> usize {
    let deliveries = w.drain(Claim { worker: worker("w2"), ..claim_request(100) }).await;
    for delivery in &deliveries {
        w.succeed(delivery).await;
    }
    deliveries.len()
}

/// Asserts that `count` tasks start after [`WAIT`], and none before.
async fn assert_start_after_the_wait(w: &World, count: usize) {
    assert_eq!(started(w).await, 0, "at once");
    w.advance(WAIT - 2 * MINUTE);
    assert_eq!(started(w).await, 0, "before the end of the wait");
    w.advance(3 * MINUTE);
    assert_eq!(started(w).await, count, "after the wait");
}

async fn declare_groups(w: &World, rate: Option<Rate>) {
    let groups = Some(GroupLimits::new(None, rate));
    w.declare_limits("a", DeclaredLimits { groups, ..DeclaredLimits::default() }).await;
}

async fn waits_that_begin_after_the_jump_have_their_length(w: &World) {
    let delivery = w.running(task("a")).await;
    w.set_back(DAY);
    w.retry(&delivery, WAIT).await;
    w.enqueue(task("a").delay(WAIT)).await;
    assert_start_after_the_wait(w, 2).await;
}

async fn a_process_that_starts_after_the_jump_has_the_same_time(w: &World) {
    w.succeed(&w.running(task("a")).await).await;
    w.set_back(DAY);
    w.second_store().await.enqueue(vec![task("a").delay(WAIT).build()]).await.unwrap();
    assert_start_after_the_wait(w, 1).await;
}

async fn delays_retries_and_snoozes_begin_again(w: &World) {
    w.retry(&w.running(task("a")).await, WAIT).await;
    w.snooze(&w.running(task("a")).await, WAIT).await;
    w.enqueue_many(3 * BATCH, || task("a").delay(WAIT)).await;
    w.set_back(DAY);
    assert_start_after_the_wait(w, 3 * BATCH + 2).await;
}

async fn a_delay_begins_again_although_no_claim_saw_the_clock_ahead(w: &World) {
    assert_eq!(started(w).await, 0);
    w.advance(DAY);
    w.second_store().await.enqueue(vec![task("a").delay(WAIT).build()]).await.unwrap();
    w.set_back(DAY);
    assert_start_after_the_wait(w, 1).await;
}

async fn a_rescheduled_task_has_the_new_delay(w: &World) {
    let unique = |key: &str| task("a").unique_as(key, UniqueMode::debounce(WAIT));
    w.enqueue(unique("delayed").delay(MINUTE)).await;
    w.enqueue(task("a").latest("ready")).await;
    for key in ["delayed", "ready"] {
        w.enqueue_again(unique(key).delay(WAIT)).await;
    }
    w.set_back(DAY);
    assert_start_after_the_wait(w, 2).await;
}

async fn a_clock_that_was_ahead_for_a_moment_shortens_no_delay(w: &World) {
    w.enqueue(task("a").delay(WAIT)).await;
    for _ in 0..3 {
        w.advance(WAIT / 2);
        w.succeed(&w.running(task("b")).await).await;
        w.set_back(WAIT / 2);
        assert_eq!(started(w).await, 0);
    }
    assert_start_after_the_wait(w, 1).await;
}

async fn an_instant_stays_the_same(w: &World) {
    w.enqueue(task("a").at(w.now().plus(WAIT))).await;
    w.set_back(DAY);
    assert_eq!(started(w).await, 0);
    w.advance(DAY);
    assert_start_after_the_wait(w, 1).await;
}

async fn leases_begin_again(w: &World) {
    assert_eq!(LEASE, WAIT);
    let renewed = w.running(task("a")).await;
    w.advance(WAIT / 2);
    w.renew(&[&renewed.lease]).await;
    // The delay of an earlier wait is not the length of the lease.
    w.retry(&w.running(task("a")).await, Duration::ZERO).await;
    w.claim_one().await;
    w.set_back(DAY);
    assert_start_after_the_wait(w, 2).await;
}

async fn each_process_continues_to_look_for_lost_workers(w: &World) {
    w.enqueue(task("a")).await;
    w.claim_with(Claim { lease: WAIT, ..claim_request(1) }).await;
    assert_eq!(started(w).await, 0);
    w.set_back(DAY);
    w.second_store().await.claim(Claim { worker: worker("w3"), ..claim_request(1) }).await.unwrap();
    assert_start_after_the_wait(w, 1).await;
}

async fn a_dead_worker_is_not_listed_for_as_long_as_the_jump(w: &World) {
    w.heartbeat(info("dead"), WAIT).await;
    w.set_back(DAY);
    w.heartbeat(info("alive"), WAIT).await;
    let listed: Vec<_> = w.store().fleet().await.unwrap().workers.into_iter().map(|listed| listed.id).collect();
    assert_eq!(listed, [worker("alive")]);
}

async fn assert_cooldown_begins_again(w: &World) {
    let delivery = w.running(task("a").group("A")).await;
    w.rate_limit(&delivery, WAIT).await;
    assert_eq!(started(w).await, 0);
    w.set_back(DAY);
    assert_start_after_the_wait(w, 1).await;
}

async fn the_cooldown_of_a_name_begins_again(w: &World) {
    assert_cooldown_begins_again(w).await;
}

async fn the_cooldown_of_a_group_begins_again(w: &World) {
    declare_groups(w, Some(Rate::per_minute(1))).await;
    assert_cooldown_begins_again(w).await;
}

/// One task starts in each [`WAIT`].
const RATE: Rate = Rate::per_hour(6);

async fn assert_rate_continues(w: &World) {
    w.enqueue_many(5, || task("a").group("A")).await;
    assert_eq!(started(w).await, 1);
    w.set_back(DAY);
    assert_eq!(started(w).await, 1, "a start in the future does not count");
    assert_start_after_the_wait(w, 1).await;
}

async fn the_rate_of_a_queue_continues(w: &World) {
    w.set_limits(LimitChanges::new().rate(RATE)).await;
    assert_rate_continues(w).await;
}

async fn the_rate_of_a_name_continues(w: &World) {
    w.set_limits(LimitChanges::new().task_rate("a", RATE)).await;
    assert_rate_continues(w).await;
}

async fn the_rate_of_a_group_continues(w: &World) {
    declare_groups(w, Some(RATE)).await;
    assert_rate_continues(w).await;
}

async fn groups_continue_to_take_turns(w: &World) {
    declare_groups(w, None).await;
    w.enqueue_many(3, || task("a").group("A")).await;
    w.succeed(&w.claim_one().await).await;
    w.set_back(DAY);
    assert_eq!(started(w).await, 2);
}

async fn a_schedule_is_returned_once_so_that_its_next_run_is_computed_again(w: &World) {
    w.planned(every(60, NIGHTLY), WAIT).await;
    w.set_back(DAY);
    w.ran(due_run(&w.due_schedule().await, 0, WAIT)).await;
    assert!(w.nothing_is_due().await);
    w.advance(WAIT);
    w.due_schedule().await;
}

async fn a_run_that_was_computed_before_the_jump_is_stale(w: &World) {
    w.planned(every(60, NIGHTLY), WAIT).await;
    w.advance(DAY);
    let ahead = w.due_schedule().await;
    w.set_back(DAY);
    let corrected = w.due_schedule().await;
    assert_eq!(w.run_schedule(due_run(&ahead, 1, WAIT)).await, RunOutcome::Stale);
    w.ran(due_run(&corrected, 0, WAIT)).await;
}

async fn a_schedule_that_no_worker_declares_any_more_ends(w: &World) {
    let spec = every(60, NIGHTLY);
    w.declare(std::slice::from_ref(&spec), None).await;
    w.set_back(DAY);
    w.due_schedule().await;
    w.advance(DECLARATION_TTL + MINUTE);
    assert!(!w.schedule(&spec.id).await.unwrap().declared);
}

async fn a_schedule_that_was_suspended_before_the_jump_is_due_when_it_is_declared_again(w: &World) {
    let specs = [every(60, NIGHTLY)];
    w.declare(&specs, None).await;
    w.ran(due_run(&w.due_schedule().await, 0, WAIT)).await;
    w.advance(WAIT);
    assert!(w.nothing_is_due().await);
    w.set_back(DAY);
    assert!(w.nothing_is_due().await);
    w.declare(&specs, None).await;
    w.due_schedule().await;
}

async fn queues_are_still_sampled(w: &World) {
    assert!(w.store().try_lock_sampling().await.unwrap().is_some());
    w.set_back(DAY);
    assert!(w.store().try_lock_sampling().await.unwrap().is_some());
}

async fn bulk_actions_reach_the_tasks_from_before_the_jump(w: &World) {
    w.fail(&w.running(task("a")).await).await;
    w.enqueue(task("a")).await;
    w.enqueue(task("a").delay(WAIT)).await;
    w.set_back(DAY);
    assert_eq!(w.cancel_backlog().await, 2);
    assert_eq!(
        dtq::Client::with_store(w.store()).queue("default").dead_letters().requeue("repaired").await.unwrap().done,
        1
    );
}

async fn tasks_from_after_the_jump_have_their_true_times(w: &World) {
    let dead = w.create_as(Status::DeadLettered, task("a")).await.id;
    w.set_back(DAY);
    let queued = w.enqueue(task("a").ttl(WAIT)).await;
    let delayed = w.enqueue(task("a").delay(DAY)).await;
    w.requeue(&dead).await;

    // Bulk actions rely on these times to leave out the tasks that came after their confirmation.
    let listed = w.tasks().backlog().list(9).await.unwrap();
    assert!(listed.iter().map(|task| &task.id).eq([&queued, &dead, &delayed]), "{listed:?}");
    for task in listed {
        let latest = w.now().plus(WAIT / 2);
        assert!(task.status_since <= Some(latest) && (task.id == dead || task.enqueued_at <= latest), "{task:?}");
    }
    w.advance(WAIT * 2);
    w.claim(9).await;
    assert_eq!(w.status(&queued).await, Status::Expired);
}

on_all_stores! {
    bulk_actions_reach_the_tasks_from_before_the_jump,
    waits_that_begin_after_the_jump_have_their_length,
    a_process_that_starts_after_the_jump_has_the_same_time,
    delays_retries_and_snoozes_begin_again,
    a_delay_begins_again_although_no_claim_saw_the_clock_ahead,
    a_rescheduled_task_has_the_new_delay,
    a_clock_that_was_ahead_for_a_moment_shortens_no_delay,
    an_instant_stays_the_same,
    leases_begin_again,
    each_process_continues_to_look_for_lost_workers,
    a_dead_worker_is_not_listed_for_as_long_as_the_jump,
    the_cooldown_of_a_name_begins_again,
    the_cooldown_of_a_group_begins_again,
    the_rate_of_a_queue_continues,
    the_rate_of_a_name_continues,
    the_rate_of_a_group_continues,
    groups_continue_to_take_turns,
    a_schedule_is_returned_once_so_that_its_next_run_is_computed_again,
    a_run_that_was_computed_before_the_jump_is_stale,
    a_schedule_that_no_worker_declares_any_more_ends,
    a_schedule_that_was_suspended_before_the_jump_is_due_when_it_is_declared_again,
    queues_are_still_sampled,
    tasks_from_after_the_jump_have_their_true_times,
}
