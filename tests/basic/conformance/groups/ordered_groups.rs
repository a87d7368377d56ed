//! Ordered groups: the next task starts only after the previous one has finished.

use std::collections::VecDeque;
use std::time::Duration;

use dtq::store::{ActionOutcome, Claim, EnqueueOutcome, Refusal, TaskAction, Transition};
use dtq::types::OnDeadLetter::{self, Hold, Release};
use dtq::types::event::EventKind;
use dtq::types::limits::LimitChanges;
use dtq::types::{Delivery, Policy, Status, TaskId};
use dtq_tests::{LEASE, TaskBuilder, World, all_pages, claim_request, existing, failure, on_all_stores, sized, task};

const MINUTE: Duration = Duration::from_secs(60);

fn hook(on_dead_letter: OnDeadLetter) -> TaskBuilder {
    task("hook").ordered("7", on_dead_letter)
}

pub(crate) async fn enqueue<const N: usize>(w: &World, on_dead_letter: OnDeadLetter) -> [TaskId; N] {
    w.enqueue_many(N, || hook(on_dead_letter)).await.try_into().unwrap()
}

/// Claims all tasks that may start, which must be exactly this one.
pub(crate) async fn only(w: &World, id: &TaskId) -> Delivery {
    let mut deliveries = w.drain(Claim { sweep: true, accepts_suspect: true, ..claim_request(10) }).await;
    assert_eq!(deliveries.iter().map(|delivery| &delivery.lease.task_id).collect::<Vec<_>>(), [id]);
    deliveries.remove(0)
}

pub(crate) async fn assert_none_starts(w: &World) {
    assert!(w.drain(claim_request(10)).await.is_empty());
}

async fn later_tasks_wait_and_other_groups_run(w: &World) {
    let [first, second] = enqueue(w, Release).await;
    let running = only(w, &first).await;
    let waiting = w.record(&second).await;
    assert_eq!((waiting.status, waiting.due_at), (Status::Waiting, None));
    assert_eq!(waiting.waits_for.as_deref(), Some("the earlier tasks of its group"));
    assert_eq!(w.stats().await.waiting, 1);

    for other in [task("hook").ordered("8", Release), task("other").ordered("7", Release), task("hook").group("7")] {
        let id = w.enqueue(other).await;
        w.succeed(&only(w, &id).await).await;
    }
    w.succeed(&running).await;
    w.succeed(&only(w, &second).await).await;
    assert_eq!(
        w.events_of(&second).await,
        [EventKind::Queued, EventKind::Queued, EventKind::Started, EventKind::Succeeded]
    );
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn no_unfinished_attempt_lets_the_next_task_start(w: &World) {
    let first = w.enqueue(hook(Release).max_attempts(9)).await;
    let [second] = enqueue(w, Release).await;
    for (transition, status) in [
        (Transition::Retry { delay: MINUTE, failure: failure("down") }, Status::Retrying),
        (Transition::Snooze { delay: MINUTE }, Status::Delayed),
        (Transition::Postpone { delay: MINUTE, failure: failure("no key") }, Status::Delayed),
        (Transition::RateLimited { delay: MINUTE, failure: failure("429") }, Status::Queued),
    ] {
        w.settle_to(&only(w, &first).await, transition, status).await;
        assert_none_starts(w).await;
        w.advance(MINUTE);
    }
    w.release(&only(w, &first).await).await;

    // After two lost attempts it is a suspect.
    for _ in 0..2 {
        only(w, &first).await;
        w.advance(2 * LEASE);
    }
    let last = only(w, &first).await;
    assert!(last.suspect);
    w.succeed(&last).await;
    only(w, &second).await;
}

async fn each_way_to_finish_releases_the_group(w: &World) {
    let dead = w.enqueue(hook(Release)).await;
    let dropped = w.enqueue(hook(Hold).retention(Duration::ZERO)).await;
    let cancelled = w.enqueue(hook(Hold)).await;
    let lost = w.enqueue(hook(Release).max_attempts(1).no_dead_letter()).await;
    let [last] = enqueue(w, Release).await;
    w.fail(&only(w, &dead).await).await;
    w.drop_task(&only(w, &dropped).await).await;
    w.cancel(&cancelled).await;
    only(w, &lost).await;
    w.advance(2 * LEASE);
    only(w, &last).await;
}

async fn a_cancellation_request_releases_the_group_only_when_the_attempt_ends(w: &World) {
    let [first, second, third] = enqueue(w, Release).await;
    let running = only(w, &first).await;
    w.cancel(&first).await;
    w.cancel(&second).await;
    assert_none_starts(w).await;
    w.settle_to(&running, Transition::Release, Status::Cancelled).await;
    only(w, &third).await;
}

async fn one_action_can_cancel_a_whole_group(w: &World) {
    let ids: [_; 5] = enqueue(w, Release).await;
    let targets = ids[..4].iter().cloned().map(Into::into).collect();
    let outcomes = w.act(targets, TaskAction::Cancel { statuses: Vec::new(), force: false }).await;
    assert_eq!(outcomes, vec![ActionOutcome::Done; 4]);
    w.succeed(&only(w, &ids[4]).await).await;
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn tasks_expire_at_any_position(w: &World) {
    let expiring = w.enqueue_many(3, || hook(Release).ttl(MINUTE)).await;
    let [lasting] = enqueue(w, Release).await;
    let behind = w.enqueue(hook(Release).ttl(MINUTE)).await;
    w.advance(2 * MINUTE);
    let running = only(w, &lasting).await;
    for id in expiring.iter().chain([&behind]) {
        assert_eq!(w.status(id).await, Status::Expired);
    }
    w.succeed(&running).await;
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn a_waiting_task_cannot_be_run_now(w: &World) {
    let [_, second] = enqueue(w, Release).await;
    assert_eq!(w.act_on(&second, TaskAction::RunNow).await, ActionOutcome::InvalidStatus(Status::Waiting));
}

async fn a_discard_or_a_purge_releases_a_held_group(w: &World) {
    let [first, second, third] = enqueue(w, Hold).await;
    for (id, action) in [(&first, TaskAction::Discard), (&second, TaskAction::Purge)] {
        w.fail(&only(w, id).await).await;
        assert_eq!(w.act_on(id, action).await, ActionOutcome::Done);
        assert_eq!(w.limits().await.held_group_count, 0);
    }
    w.requeue(&first).await;
    w.succeed(&only(w, &first).await).await;
    only(w, &third).await;
}

async fn a_dead_letter_that_holds_its_group_does_not_expire(w: &World) {
    let fail_another = async || {
        let running = w.running(task("a")).await;
        w.fail(&running).await;
        running.lease.task_id
    };
    let before = fail_another().await;
    let [first, second] = enqueue(w, Hold).await;
    w.fail(&only(w, &first).await).await;
    let after = fail_another().await;
    let listed = async |tasks| Vec::from_iter(all_pages(&tasks, 1).await.into_iter().map(|task| task.id));
    let letters = || w.tasks().status(Status::DeadLettered);
    assert_eq!(listed(letters()).await, [before.clone(), first.clone(), after.clone()]);
    assert_eq!(listed(letters().newest_first()).await, [after, first.clone(), before]);

    w.advance(Policy::DEAD_LETTER_RETENTION * 3);
    assert_eq!(listed(letters()).await, std::slice::from_ref(&first));
    assert!(w.sweep(10).await.is_empty());
    assert_eq!((w.limits().await.held_group_count, listed(letters()).await), (1, vec![first.clone()]));

    assert_eq!(w.act_on(&first, TaskAction::Discard).await, ActionOutcome::Done);
    only(w, &second).await;
    assert!(w.get(&first).await.is_none(), "its usual retention is over");
}

async fn keys_and_the_depth_limit_apply_to_waiting_tasks(w: &World) {
    w.set_limits(LimitChanges::new().depth(2)).await;
    let [first] = enqueue(w, Release).await;
    let second = w.enqueue(hook(Release).unique("u")).await;
    assert_eq!(w.enqueue_again(hook(Release).unique("u")).await, existing(&second));
    assert!(matches!(w.enqueue_again(hook(Release)).await, EnqueueOutcome::Refused(Refusal::Full(_))));

    for id in [&first, &second] {
        w.succeed(&only(w, id).await).await;
    }
    assert_eq!(w.stats().await.unfinished(), 0);
}

/// The model of one group is a queue of ids, whose front is the only task that may run.
async fn random_operations_keep_the_order(w: &World) {
    let mut random = fastrand::Rng::with_seed(34);
    let mut group = VecDeque::new();
    let (mut dead_letters, mut begun) = (Vec::new(), None);
    for _ in 0..sized(150, 300) {
        match random.u8(..8) {
            0..=2 => group.extend(enqueue::<1>(w, Release).await),
            3 if !group.is_empty() => drop(w.cancel(&group.remove(random.usize(..group.len())).unwrap()).await),
            4 if !dead_letters.is_empty() => {
                // It returns to its place, but a task that has begun stays at the front.
                let id = dead_letters.swap_remove(random.usize(..dead_letters.len()));
                w.requeue(&id).await;
                begun.take_if(|begun| *begun == id);
                let is_ahead = |other: &&TaskId| **other < id || Some(*other) == begun.as_ref();
                group.insert(group.iter().filter(is_ahead).count(), id);
            }
            _ if group.is_empty() => assert_none_starts(w).await,
            5 => w.retry(&only(w, begun.insert(group[0].clone())).await, Duration::ZERO).await,
            6 => w.succeed(&only(w, &group.pop_front().unwrap()).await).await,
            _ => {
                w.fail(&only(w, &group[0]).await).await;
                dead_letters.extend(group.pop_front());
            }
        }
        assert_eq!(w.stats().await.waiting, group.len().saturating_sub(1) as u64);
    }
}

async fn a_dead_letter_that_owes_a_cleanup_does_not_expire(w: &World) {
    let running = w.running(task("saga").workflow()).await;
    w.store().advance(dtq_tests::workflow_requests::first_advance(&running.lease, Vec::new())).await.unwrap();
    let failure = dtq::types::Failure::new(dtq::types::ErrorKind::Cleanup, "the refund has failed");
    w.settle_to(&running, Transition::Failed { failure }, Status::DeadLettered).await;
    w.advance(Policy::DEAD_LETTER_RETENTION * 3);
    w.sweep(1).await;
    let sagas = w.tasks().status(Status::DeadLettered).error_kind(dtq::types::ErrorKind::Cleanup);
    assert_eq!(all_pages(&sagas, 1).await.len(), 1);
    w.requeue(&running.lease.task_id).await;
}

/// The runs of a schedule can be such workflows.
async fn a_started_workflow_is_not_requeued_behind_another_task(w: &World) {
    let running = w.running(hook(Release).workflow()).await;
    w.store().advance(dtq_tests::workflow_requests::first_advance(&running.lease, Vec::new())).await.unwrap();
    let [later] = enqueue(w, Release).await;
    w.fail(&running).await;

    let id = &running.lease.task_id;
    assert_eq!(w.try_requeue(id).await, ActionOutcome::KeyConflict(later.clone()));
    w.succeed(&only(w, &later).await).await;
    assert_eq!(w.try_requeue(id).await, ActionOutcome::Done);
    assert_eq!(w.status(id).await, Status::Queued);
}

on_all_stores! {
    a_started_workflow_is_not_requeued_behind_another_task,
    a_dead_letter_that_owes_a_cleanup_does_not_expire,
    later_tasks_wait_and_other_groups_run,
    no_unfinished_attempt_lets_the_next_task_start,
    each_way_to_finish_releases_the_group,
    a_cancellation_request_releases_the_group_only_when_the_attempt_ends,
    one_action_can_cancel_a_whole_group,
    tasks_expire_at_any_position,
    a_waiting_task_cannot_be_run_now,
    a_discard_or_a_purge_releases_a_held_group,
    a_dead_letter_that_holds_its_group_does_not_expire,
    keys_and_the_depth_limit_apply_to_waiting_tasks,
    random_operations_keep_the_order,
}
