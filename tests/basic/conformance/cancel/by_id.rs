//! Cancellation.

use std::time::Duration;

use dtq::store::{ActionOutcome, ActionRequest, RenewOutcome, SettleOutcome, Transition};
use dtq::types::event::EventKind;
use dtq::types::{Actor, ErrorKind, Status, TaskId};
use dtq_tests::{World, failure, on_all_stores, task, unknown_id};

const MINUTE: Duration = Duration::from_secs(60);

const HOURS: Duration = Duration::from_secs(2 * 3600);

/// How long an attempt ran before its cancellation was requested; less than a lease.
const WORKED: Duration = Duration::from_secs(7);

async fn a_task_that_does_not_run_is_cancelled_at_once(w: &World) {
    for status in [Status::Delayed, Status::Queued, Status::Retrying] {
        let id = w.create_with_status(status).await.id;
        assert_eq!(w.cancel(&id).await, ActionOutcome::Done, "{status}");
        let record = w.record(&id).await;
        assert_eq!((record.status, record.due_at), (Status::Cancelled, None), "{status}");
        assert!(record.finished_at.is_some(), "{status}");
        assert_eq!(w.events_of(&id).await.last(), Some(&EventKind::Cancelled), "{status}");
        let stats = w.stats_of(id.queue().as_str()).await;
        assert_eq!((stats.cancelled, stats.unfinished()), (1, 0), "{status}");
    }
}

async fn a_task_that_was_cancelled_is_never_delivered(w: &World) {
    for status in [Status::Delayed, Status::Queued, Status::Retrying] {
        let id = w.create_with_status(status).await.id;
        w.cancel(&id).await;
        let claim = dtq::store::Claim { queue: id.queue().clone(), sweep: true, ..dtq_tests::claim_request(10) };
        assert!(w.claim_with(claim.clone()).await.deliveries.is_empty(), "{status}");
        w.advance(HOURS);
        let claimed = w.claim_with(claim).await;
        assert!(claimed.deliveries.is_empty() && claimed.next_due.is_none(), "{status}");
    }
}

async fn the_reason_is_kept_in_the_record(w: &World) {
    for status in [Status::Delayed, Status::Queued, Status::Retrying] {
        let id = w.create_with_status(status).await.id;
        w.cancel(&id).await;
        let failure = w.record(&id).await.last_failure().cloned().expect("a reason");
        assert_eq!((failure.kind, failure.message.as_str()), (ErrorKind::Cancelled, "withdrawn"), "{status}");
    }
}

async fn a_running_task_continues_with_its_cancellation_requested(w: &World) {
    let delivery = w.running(task("a")).await;
    let id = &delivery.lease.task_id;
    assert_eq!(w.cancel(id).await, ActionOutcome::Requested);
    let record = w.record(id).await;
    assert_eq!((record.status, record.cancel_requested, record.finished_at), (Status::Running, true, None));
    assert_eq!(w.events_of(id).await, [EventKind::Queued, EventKind::Started]);
    assert_eq!((w.stats().await.running, w.stats().await.cancelled), (1, 0));
}

async fn a_handler_that_stops_ends_the_task_as_cancelled(w: &World) {
    let delivery = w.running(task("a")).await;
    w.cancel(&delivery.lease.task_id).await;
    w.advance(WORKED);
    let reason = match w.renew(&[&delivery.lease]).await.remove(0) {
        RenewOutcome::CancelRequested(reason) => reason,
        other => panic!("{other:?}"),
    };
    w.settle_to(&delivery, Transition::Cancelled { reason }, Status::Cancelled).await;
    let record = w.record(&delivery.lease.task_id).await;
    assert_eq!(record.last_failure().unwrap().message, "withdrawn");
    let attempt = record.attempts.last().unwrap();
    assert!(attempt.ended_at.since(attempt.started_at) >= WORKED, "{attempt:?}");
    assert_eq!(w.events_of(&delivery.lease.task_id).await.last(), Some(&EventKind::Cancelled));
    assert_eq!((w.stats().await.running, w.stats().await.cancelled), (0, 1));
}

async fn a_cancelled_attempt_has_its_start_time(w: &World) {
    let soon = Duration::from_secs(1);
    for transition in [
        Transition::Cancelled { reason: "withdrawn".into() },
        Transition::Failed { failure: failure("stopped") },
        Transition::Retry { delay: soon, failure: failure("stopped") },
        Transition::Snooze { delay: soon },
        Transition::Release,
    ] {
        for renewed in [false, true] {
            let held = w.running(task("a")).await;
            w.advance(MINUTE);
            if renewed {
                w.renew(&[&held.lease]).await;
                w.advance(MINUTE);
            }
            w.cancel(&held.lease.task_id).await;
            w.settle_to(&held, transition.clone(), Status::Cancelled).await;
            let attempts = w.record(&held.lease.task_id).await.attempts;
            assert_eq!(attempts.len(), 1, "{transition:?}");
            w.assert_same_step(attempts[0].started_at, held.claimed_at);
            let ran = if renewed { MINUTE * 2 } else { MINUTE };
            w.assert_passed(attempts[0].ended_at.since(attempts[0].started_at), ran);
        }
    }
}

async fn a_handler_may_drop_its_own_task(w: &World) {
    let delivery = w.running(task("a")).await;
    w.drop_task(&delivery).await;
    let record = w.record(&delivery.lease.task_id).await;
    let failure = record.last_failure().unwrap();
    assert_eq!((record.status, failure.kind), (Status::Cancelled, ErrorKind::Cancelled));
    assert_eq!(failure.message, "not needed");
    assert_eq!(w.dead_letters().await, []);
    assert_eq!(w.stats().await.cancelled, 1);
}

async fn a_task_that_finishes_in_spite_of_the_request_is_finished(w: &World) {
    let delivery = w.running(task("a")).await;
    w.cancel(&delivery.lease.task_id).await;
    w.succeed(&delivery).await;
    assert_eq!(w.cancel(&delivery.lease.task_id).await, ActionOutcome::InvalidStatus(Status::Succeeded));
    assert_eq!(w.stats().await.cancelled, 0);
}

async fn a_finished_task_is_left_as_it_is(w: &World) {
    for status in Status::ALL.into_iter().filter(|status| status.is_terminal()) {
        let id = w.create_with_status(status).await.id;
        let before = (w.snapshot(&id).await, w.events_of(&id).await);
        assert_eq!(w.cancel(&id).await, ActionOutcome::InvalidStatus(status));
        assert_eq!((w.snapshot(&id).await, w.events_of(&id).await), before, "{status}");
    }
}

async fn an_unknown_task_is_not_found(w: &World) {
    w.enqueue(task("a")).await;
    assert_eq!(w.cancel(&unknown_id("default")).await, ActionOutcome::NotFound);
    assert_eq!(w.cancel(&unknown_id("never")).await, ActionOutcome::NotFound);
    assert_eq!(w.stats().await.cancelled, 0);
}

async fn the_neighbours_of_a_cancelled_task_run_in_order(w: &World) {
    let ids = w.enqueue_many(5, || task("a")).await;
    w.cancel(&ids[0]).await;
    w.cancel(&ids[2]).await;
    let claimed = w.claim_with(dtq_tests::claim_request(3)).await;
    let got: Vec<_> = claimed.deliveries.into_iter().map(|delivery| delivery.lease.task_id).collect();
    assert_eq!(got, [ids[1].clone(), ids[3].clone(), ids[4].clone()]);
    assert_eq!(w.stats().await.queued, 0);
}

/// True when the task is cancelled, or its next worker gets the request.
async fn is_still_cancelled(w: &World, id: &TaskId) -> bool {
    if w.status(id).await == Status::Cancelled {
        return true;
    }
    w.advance(HOURS);
    let Some(next) = w.claim(1).await.pop() else { return w.status(id).await == Status::Cancelled };
    matches!(w.renew(&[&next.lease]).await[0], RenewOutcome::CancelRequested(_))
}

async fn a_request_survives_a_release(w: &World) {
    let delivery = w.running(task("a")).await;
    w.cancel(&delivery.lease.task_id).await;
    assert!(matches!(w.settle(&delivery, Transition::Release).await, SettleOutcome::Applied(_)));
    assert!(is_still_cancelled(w, &delivery.lease.task_id).await);
}

async fn a_request_survives_a_retry(w: &World) {
    let delivery = w.running(task("a")).await;
    w.cancel(&delivery.lease.task_id).await;
    let transition = Transition::Retry { delay: Duration::ZERO, failure: failure("x") };
    assert!(matches!(w.settle(&delivery, transition).await, SettleOutcome::Applied(_)));
    assert!(is_still_cancelled(w, &delivery.lease.task_id).await);
}

async fn a_request_survives_a_snooze(w: &World) {
    let delivery = w.running(task("a")).await;
    w.cancel(&delivery.lease.task_id).await;
    let transition = Transition::Snooze { delay: Duration::ZERO };
    assert!(matches!(w.settle(&delivery, transition).await, SettleOutcome::Applied(_)));
    assert!(is_still_cancelled(w, &delivery.lease.task_id).await);
}

/// A task that does not succeed after its cancellation was requested is cancelled with the given reason.
async fn a_task_with_a_requested_cancellation_that_fails_is_cancelled(w: &World) {
    for dead_letter in [true, false] {
        let transitions = [
            Transition::Failed { failure: failure("broke") },
            Transition::Cancelled { reason: "by the handler".into() },
            Transition::Retry { delay: Duration::ZERO, failure: failure("broke") },
        ];
        for transition in transitions {
            let task = if dead_letter { task("a") } else { task("a").no_dead_letter() };
            let delivery = w.running(task).await;
            w.cancel(&delivery.lease.task_id).await;
            // A copy of the settlement, whose first reply was lost, gets the same reply.
            for _ in 0..2 {
                assert_eq!(w.settle(&delivery, transition.clone()).await, SettleOutcome::Applied(Status::Cancelled));
            }
            let record = w.record(&delivery.lease.task_id).await;
            assert_eq!(
                (record.status, record.last_failure().unwrap().message.as_str()),
                (Status::Cancelled, "withdrawn")
            );
        }
    }
    assert_eq!(w.dead_letters().await, []);
    let stats = w.stats().await;
    assert_eq!((stats.cancelled, stats.failed, stats.dead_lettered, stats.unfinished()), (6, 0, 0, 0));
}

async fn the_first_reason_stands(w: &World) {
    let delivery = w.running(task("a")).await;
    w.cancel(&delivery.lease.task_id).await;
    let again = ActionRequest::cancel(&delivery.lease.task_id, false, Actor::new("another client", "another"));
    assert_eq!(again.send_one(&*w.store()).await.unwrap(), ActionOutcome::Requested);
    assert_eq!(w.renew(&[&delivery.lease]).await, [RenewOutcome::CancelRequested("withdrawn".into())]);
}

async fn a_cancelled_task_is_remembered_for_its_retention(w: &World) {
    let id = w.enqueue(task("a").retention(Duration::from_secs(60))).await;
    w.cancel(&id).await;
    assert_eq!(w.status(&id).await, Status::Cancelled);
    w.advance(Duration::from_secs(61));
    assert_eq!(w.get(&id).await, None);
    assert_eq!(w.cancel(&id).await, ActionOutcome::NotFound);
    assert!(w.claim(10).await.is_empty());
}

on_all_stores! {
    a_task_that_does_not_run_is_cancelled_at_once,
    a_task_that_was_cancelled_is_never_delivered,
    the_reason_is_kept_in_the_record,
    a_running_task_continues_with_its_cancellation_requested,
    a_handler_that_stops_ends_the_task_as_cancelled,
    a_cancelled_attempt_has_its_start_time,
    a_handler_may_drop_its_own_task,
    a_task_that_finishes_in_spite_of_the_request_is_finished,
    a_finished_task_is_left_as_it_is,
    an_unknown_task_is_not_found,
    the_neighbours_of_a_cancelled_task_run_in_order,
    a_request_survives_a_release,
    a_request_survives_a_retry,
    a_request_survives_a_snooze,
    a_cancelled_task_is_remembered_for_its_retention,
    a_task_with_a_requested_cancellation_that_fails_is_cancelled,
    the_first_reason_stands,
}
