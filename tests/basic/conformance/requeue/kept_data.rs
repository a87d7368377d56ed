//! What a requeued task keeps from before the requeue, and what starts again.

use std::time::Duration;

use bytes::Bytes;
use dtq::store::{RequeueFrom, RequeueMode, TaskAction, Transition};
use dtq::types::{Attempt, Delivery, ErrorKind, RequeueInfo, Status, TaskId};
use dtq_tests::{LEASE, World, failure, on_all_stores, task};

use crate::attempts::progress::texts;

const HOUR: Duration = Duration::from_secs(3600);

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Fails an attempt that will be retried.
async fn fails(w: &World, held: &Delivery) -> Delivery {
    w.retry(held, Duration::ZERO).await;
    w.advance(Duration::from_secs(1));
    w.claim_one().await
}

async fn lives_of(w: &World, id: &TaskId) -> RequeueInfo {
    w.record(id).await.requeued.expect("it was requeued")
}

/// A task that was requeued after an attempt, and is running again.
async fn in_its_second_life(w: &World, max_attempts: u32) -> Delivery {
    let first = w.running(task("a").max_attempts(max_attempts)).await;
    w.fail(&first).await;
    w.requeue(&first.lease.task_id).await;
    w.claim_one().await
}

async fn all_attempts_are_there_again_and_the_old_ones_stay_noted(w: &World) {
    let mut held = w.running(task("a").max_attempts(3)).await;
    let id = held.lease.task_id.clone();
    for life in 1..=3 {
        for attempt in 1..=3 {
            assert_eq!((held.lease.attempt, held.policy.max_attempts.unwrap()), (attempt, 3), "life {life}");
            if attempt < 3 {
                held = fails(w, &held).await;
            }
        }
        w.fail(&held).await;
        if life < 3 {
            w.requeue(&id).await;
            held = w.claim_one().await;
        }
    }
    let record = w.record(&id).await;
    let noted: Vec<_> = record.attempts.iter().map(|attempt| attempt.number).collect();
    assert_eq!(noted, [1, 2, 3, 1, 2, 3, 1, 2, 3]);
    assert_eq!((record.attempt, record.total_attempts()), (3, 9));
    let requeued = record.requeued.expect("it was requeued");
    assert_eq!((requeued.times, requeued.attempts), (2, 6));
    let letters = w.dead_letters().await;
    assert_eq!((letters.len(), letters[0].attempt), (1, 3));
    let stats = w.stats().await;
    assert_eq!((stats.dead_lettered, stats.unfinished()), (3, 0));
}

async fn a_lost_worker_counts_in_the_new_life(w: &World) {
    let held = in_its_second_life(w, 2).await;
    w.advance(LEASE + Duration::from_secs(1));
    let taken = w.sweep(1).await.remove(0);
    assert_eq!((taken.lease.attempt, taken.reclaimed), (2, true));
    w.advance(LEASE + Duration::from_secs(1));
    assert!(w.sweep(1).await.is_empty());
    let record = w.record(&held.lease.task_id).await;
    assert_eq!((record.status, record.attempt), (Status::DeadLettered, 2));
    assert_eq!(record.last_failure().expect("a reason").kind, ErrorKind::WorkerLost);
    assert_eq!(record.requeued.expect("kept").attempts, 1);
    w.requeue(&held.lease.task_id).await;
    assert_eq!(lives_of(w, &held.lease.task_id).await.attempts, 3);
}

async fn a_retry_keeps_count(w: &World) {
    let held = in_its_second_life(w, 5).await;
    let before = lives_of(w, &held.lease.task_id).await;
    let again = fails(w, &held).await;
    assert_eq!(lives_of(w, &held.lease.task_id).await, before);
    w.succeed(&again).await;
    assert_eq!(lives_of(w, &held.lease.task_id).await, before);
}

async fn a_snooze_a_release_and_a_reclaim_keep_the_history(w: &World) {
    let held = in_its_second_life(w, 5).await;
    let before = lives_of(w, &held.lease.task_id).await;
    w.snooze(&held, Duration::from_secs(1)).await;
    assert_eq!(lives_of(w, &held.lease.task_id).await, before, "delayed");
    w.advance(Duration::from_secs(2));
    let held = w.claim_one().await;
    w.release(&held).await;
    assert_eq!(lives_of(w, &held.lease.task_id).await, before, "released");
    w.claim_one().await;
    w.advance(LEASE + Duration::from_secs(1));
    let held = w.sweep(1).await.remove(0);
    assert_eq!(lives_of(w, &held.lease.task_id).await, before, "taken over");
    w.drop_task(&held).await;
    assert_eq!(lives_of(w, &held.lease.task_id).await, before, "cancelled");
}

async fn every_end_keeps_count(w: &World) {
    for status in Status::ALL {
        let first = w.create_with_status(Status::DeadLettered).await;
        w.requeue(&first.id).await;
        let before = lives_of(w, &first.id).await;
        if status == Status::Cancelled {
            w.cancel(&first.id).await;
        } else {
            let held = w.claim_one_of(first.id.queue().as_str()).await;
            match status {
                Status::Succeeded => w.succeed(&held).await,
                Status::Retrying => w.retry(&held, DAY).await,
                Status::Delayed => w.snooze(&held, DAY).await,
                Status::Queued => w.release(&held).await,
                Status::DeadLettered => w.fail(&held).await,
                _ => {}
            }
        }
        assert_eq!(lives_of(w, &first.id).await, before, "{status}");
        w.cancel(&first.id).await;
        for held in w
            .claim_with(dtq::store::Claim { queue: first.id.queue().clone(), ..dtq_tests::claim_request(9) })
            .await
            .deliveries
        {
            w.drop_task(&held).await;
        }
    }
}

async fn the_time_to_live_is_removed(w: &World) {
    let ttl = Duration::from_secs(600);
    let old = w.running(task("a").ttl(ttl)).await;
    w.fail(&old).await;
    w.advance(10 * ttl);
    w.requeue(&old.lease.task_id).await;
    w.advance(10 * ttl);
    let again = w.claim_one().await;
    assert_eq!(again.enqueued_at, old.enqueued_at, "the time of acceptance is what it was");
    w.retry(&again, ttl).await;
    w.advance(10 * ttl);
    assert_eq!(w.claim_one().await.expires_at, None);
}

async fn a_requeued_task_has_no_end_of_its_earlier_run(w: &World) {
    let held = in_its_second_life(w, 2).await;
    w.release(&held).await;
    w.advance(100 * DAY);
    let again = w.claim_one().await;
    w.fail(&again).await;
    w.advance(29 * DAY);
    assert_eq!(w.dead_letters().await.len(), 1, "its 30 days begin with its latest death");
    w.advance(2 * DAY);
    assert_eq!(w.get(&held.lease.task_id).await, None);
    assert_eq!(w.dead_letters().await, []);
}

async fn the_history_is_bounded_over_all_lives_and_the_count_is_not(w: &World) {
    let mut held = w.running(task("a").max_attempts(2)).await;
    let id = held.lease.task_id.clone();
    for life in 1..=15_u32 {
        held = fails(w, &held).await;
        let transition = Transition::Failed { failure: failure(&format!("life {life}")) };
        w.settle_to(&held, transition, Status::DeadLettered).await;
        w.requeue(&id).await;
        held = w.claim_one().await;
    }
    let record = w.record(&id).await;
    assert_eq!(record.attempts.len(), Attempt::MAX_KEPT);
    assert_eq!(record.last_failure().expect("the latest").message, "life 15");
    assert_eq!((lives_of(w, &id).await.times, record.total_attempts()), (15, 31));
}

async fn no_record_is_left_of_one_whose_retention_is_zero(w: &World) {
    let first = w.running(task("a").retention(Duration::ZERO)).await;
    w.fail(&first).await;
    w.requeue(&first.lease.task_id).await;
    let again = w.claim_one().await;
    w.settle_to(&again, Transition::Succeeded { result: None }, Status::Succeeded).await;
    assert_eq!(w.get(&first.lease.task_id).await, None);
}

async fn a_requeue_keeps_the_checkpoint_only_to_finish_the_same_work(w: &World) {
    let new_payload = Some(Bytes::from_static(b"{}"));
    for (queue, has_succeeded, payload, restart, resumes) in [
        ("same", false, None, false, true),
        ("edited", false, new_payload, false, false),
        ("restarted", false, None, true, false),
        ("succeeded", true, None, false, false),
    ] {
        let held = w.running(task("a").queue(queue)).await;
        let id = &held.lease.task_id;
        w.report_everything(&held).await;
        if has_succeeded {
            w.succeed(&held).await;
        } else {
            w.fail(&held).await;
        }

        let mode = if restart { RequeueMode::Restart } else { RequeueMode::Continue };
        w.act_on(
            id,
            TaskAction::Requeue { payload_hash: None, from: RequeueFrom::Finished, payload, mode, force: false },
        )
        .await;
        assert_eq!(w.claim_one_of(queue).await.resumes, resumes, "{queue}");
        let record = w.record(id).await;
        assert_eq!(record.checkpoint.is_some(), resumes, "{queue}");
        assert_eq!(texts(&record.log), [(1, "a line")], "{queue}");
    }
}

async fn a_requeued_task_is_ready_since_the_requeue(w: &World) {
    let id = w.create_as(Status::DeadLettered, task("a")).await.id;
    w.advance(HOUR);
    w.requeue(&id).await;
    let listed = w.tasks().list(1).await.unwrap().remove(0);
    w.assert_passed(listed.status_since.unwrap().since(listed.enqueued_at), HOUR);
}

on_all_stores! {
    all_attempts_are_there_again_and_the_old_ones_stay_noted,
    a_lost_worker_counts_in_the_new_life,
    a_retry_keeps_count,
    a_snooze_a_release_and_a_reclaim_keep_the_history,
    every_end_keeps_count,
    the_time_to_live_is_removed,
    a_requeued_task_has_no_end_of_its_earlier_run,
    the_history_is_bounded_over_all_lives_and_the_count_is_not,
    no_record_is_left_of_one_whose_retention_is_zero,
    a_requeue_keeps_the_checkpoint_only_to_finish_the_same_work,
    a_requeued_task_is_ready_since_the_requeue,
}
