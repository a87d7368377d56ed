//! Workers that release tasks at a shutdown, and workflows that wait for their inline steps.

use std::time::Duration;

use dtq::store::{
    AdvanceRequest, Claim, ClaimKind, HistoryCursor, HistoryEntry, RenewOutcome, SettleOutcome, Settlement,
    SignalOutcome, SignalRequest, Suspension, SuspensionKind, TaskAction, Transition,
};
use dtq::types::event::EventKind;
use dtq::types::{Delivery, ErrorKind, Failure, Status, Timestamp};
use dtq_tests::workflow_requests::{call_step, first_advance};
use dtq_tests::{LEASE, World, claim_request, on_all_stores, task, worker};

async fn a_released_task_is_queued_again_at_once(w: &World) {
    let first = w.running(task("a")).await;
    assert_eq!(w.settle(&first, Transition::Release).await, SettleOutcome::Applied(Status::Queued));
    assert_eq!(
        (w.status(&first.lease.task_id).await, w.record(&first.lease.task_id).await.due_at),
        (Status::Queued, None)
    );
    assert_eq!((w.stats().await.queued, w.stats().await.running), (1, 0));
    let claim = Claim { worker: worker("w2"), ..claim_request(1) };
    assert_eq!(w.claim_with(claim).await.deliveries.len(), 1);
}

async fn a_release_is_as_if_it_never_started(w: &World) {
    let first = w.running(task("a")).await;
    w.release(&first).await;
    let second = w.claim_one().await;
    assert_eq!((second.lease.attempt, second.reclaimed, &second.payload), (1, false, &first.payload));
    let record = w.record(&first.lease.task_id).await;
    assert_eq!((record.attempt, record.attempts), (1, vec![]));
    assert_eq!(w.stats().await.retries, 0);
}

async fn every_grant_of_one_attempt_has_its_own_token(w: &World) {
    let mut tokens = std::collections::HashSet::new();
    let mut delivery = w.running(task("a")).await;
    for _ in 0..10 {
        assert!(tokens.insert(delivery.lease.token.clone()), "a token was granted twice");
        w.release(&delivery).await;
        delivery = w.claim_one().await;
    }
}

async fn a_release_writes_an_event(w: &World) {
    use EventKind::{Queued, Released, Started};
    let first = w.running(task("a")).await;
    w.release(&first).await;
    w.claim_one().await;
    assert_eq!(w.events_of(&first.lease.task_id).await, [Queued, Started, Released, Started]);
}

async fn the_last_attempt_survives_a_release(w: &World) {
    let first = w.running(task("a").max_attempts(1)).await;
    w.release(&first).await;
    let second = w.claim_one().await;
    w.succeed(&second).await;
}

async fn the_lease_before_a_release_is_stale_although_the_attempt_is_the_same(w: &World) {
    let first = w.running(task("a")).await;
    w.release(&first).await;
    let second = w.claim_one().await;
    assert_eq!(w.settle(&first, Transition::Succeeded { result: None }).await, SettleOutcome::Stale);
    assert_eq!(w.renew(&[&first.lease, &second.lease]).await, [RenewOutcome::Lost, RenewOutcome::Renewed]);
    w.succeed(&second).await;
}

async fn a_released_task_cannot_be_lost(w: &World) {
    let first = w.running(task("a").max_attempts(1)).await;
    w.release(&first).await;
    w.advance(LEASE * 2);
    let second = w.sweep(1).await.remove(0);
    assert_eq!((second.lease.attempt, second.reclaimed), (1, false));
}

async fn a_reclaimed_task_can_be_released_and_keeps_its_attempt(w: &World) {
    w.running(task("a")).await;
    w.advance(LEASE * 2);
    let taken = w.sweep(1).await.remove(0);
    w.release(&taken).await;
    assert_eq!(w.claim_one().await.lease.attempt, 2);
}

/// Returns the attempt of a workflow that has started.
async fn started_workflow(w: &World) -> Delivery {
    let delivery = w.running(task("flow").workflow()).await;
    assert!(w.store().advance(first_advance(&delivery.lease, Vec::new())).await.unwrap());
    delivery
}

async fn resumptions(w: &World) -> Vec<Delivery> {
    w.claim_with(Claim { kind: ClaimKind::Resumptions, ..claim_request(1) }).await.deliveries
}

/// Returns the suspension of a workflow that has written once.
fn suspension(kind: SuspensionKind, until: Option<Timestamp>) -> Transition {
    Transition::Suspend(Suspension { kind, until, writes: 1, waits_for: "a signal".into(), wakes: 0 })
}

const YIELD: SuspensionKind = SuspensionKind::Yield { wakes_on_entries: true };
const MINUTE: Duration = Duration::from_secs(60);

async fn signal(w: &World, workflow: &Delivery) {
    let value = serde_json::value::to_raw_value(&()).unwrap();
    let workflow = workflow.lease.task_id.clone();
    let request = SignalRequest { key: None, id: workflow.to_string(), workflow, name: "go".into(), value };
    assert_eq!(w.store().signal(request).await.unwrap(), SignalOutcome::Stored);
}

async fn a_workflow_that_yields_shares_the_starts_with_the_other_tasks(w: &World) {
    let workflow = started_workflow(w).await;
    w.enqueue_many(5, || task("a")).await;
    w.settle_to(&workflow, suspension(YIELD, Some(w.now().plus(LEASE / 2))), Status::Queued).await;
    assert!(resumptions(w).await.is_empty());
    let again = w.claim(2).await.into_iter().find(|delivery| delivery.task != "a").unwrap();
    assert_eq!((&again.lease.task_id, again.lease.attempt, again.reclaimed), (&workflow.lease.task_id, 1, false));

    // Its timer no longer applies.
    w.advance(LEASE / 2);
    signal(w, &again).await;
    assert!(resumptions(w).await.is_empty());
    assert_eq!(w.record(&again.lease.task_id).await.waits_for, None);
    w.settle_to(&again, Transition::Succeeded { result: None }, Status::Succeeded).await;
}

async fn a_workflow_that_yields_can_ignore_signals_but_not_a_cancellation(w: &World) {
    let workflow = started_workflow(w).await;
    w.settle_to(&workflow, suspension(SuspensionKind::Yield { wakes_on_entries: false }, None), Status::Queued).await;
    signal(w, &workflow).await;
    assert!(resumptions(w).await.is_empty());
    w.cancel(&workflow.lease.task_id).await;
    assert_eq!(resumptions(w).await.len(), 1);
}

async fn a_timer_resumes_a_workflow_that_has_yielded_or_backs_off(w: &World) {
    let backoff = SuspensionKind::Backoff(Some(Failure::new(ErrorKind::Error, "not yet")));
    for (kind, status) in [(YIELD, Status::Queued), (backoff, Status::Retrying)] {
        let workflow = started_workflow(w).await;
        w.settle_to(&workflow, suspension(kind, Some(w.now().plus(MINUTE))), status).await;
        let reply = w.claim_with(Claim { kind: ClaimKind::Resumptions, ..claim_request(1) }).await;
        assert_eq!((reply.deliveries.len(), reply.next_due.map(|due| due <= MINUTE)), (0, Some(true)));
        w.advance(MINUTE);
        let resumed = resumptions(w).await.remove(0);
        assert_eq!(resumed.lease.task_id, workflow.lease.task_id);
        assert!(w.claim(1).await.is_empty());
        w.settle_to(&resumed, Transition::Succeeded { result: None }, Status::Succeeded).await;
    }
}

async fn a_signal_or_a_cancellation_resumes_a_workflow_before_or_after_any_suspension(w: &World) {
    let backoff = SuspensionKind::Backoff(Some(Failure::new(ErrorKind::Error, "not yet")));
    for (kind, status) in [(YIELD, Status::Queued), (backoff, Status::Retrying)] {
        for (is_signal, comes_first) in [(true, true), (true, false), (false, true), (false, false)] {
            let workflow = started_workflow(w).await;
            let wake = async || {
                if is_signal { signal(w, &workflow).await } else { drop(w.cancel(&workflow.lease.task_id).await) }
            };
            if comes_first {
                wake().await;
            }
            w.settle_to(&workflow, suspension(kind.clone(), None), status).await;
            if !comes_first {
                assert!(resumptions(w).await.is_empty());
                wake().await;
            }
            assert_eq!(resumptions(w).await[0].lease.task_id, workflow.lease.task_id);
            assert!(resumptions(w).await.is_empty());
        }
    }
    assert!(
        w.events(&[dtq_tests::queue(dtq_tests::DEFAULT)])
            .await
            .iter()
            .all(|event| event.kind != EventKind::DuplicateAbsorbed)
    );
}

async fn a_backoff_is_a_failure_that_an_operator_can_end(w: &World) {
    let workflow = started_workflow(w).await;
    let (id, failure) = (&workflow.lease.task_id, Failure::new(ErrorKind::Error, "\"not\"\nyet"));
    let backoff = suspension(SuspensionKind::Backoff(Some(failure.clone())), Some(w.now().plus(MINUTE)));
    for _repeated in 0..2 {
        w.settle_to(&workflow, backoff.clone(), Status::Retrying).await;
    }
    let record = w.record(id).await;
    assert_eq!((&record.waits_for, record.due_at.is_some()), (&None, true));
    assert_eq!(Vec::from_iter(record.attempts.into_iter().map(|attempt| attempt.failure)), [failure]);
    assert!(w.store().queue_status(id.queue()).await.unwrap().failing_since.is_some());

    // A resumption during the backoff is no further failure.
    w.advance(MINUTE);
    let resumed = resumptions(w).await.remove(0);
    let backoff = suspension(SuspensionKind::Backoff(None), Some(w.now().plus(MINUTE)));
    w.settle_to(&resumed, backoff, Status::Retrying).await;
    assert_eq!(w.record(id).await.attempts.len(), 1);
    assert!(w.store().queue_status(id.queue()).await.unwrap().failing_since.is_some());

    w.act_on(id, TaskAction::RunNow).await;
    assert_eq!(resumptions(w).await[0].lease.attempt, 2);
    let history = w.store().history(id, &HistoryCursor::default()).await.unwrap();
    assert!(matches!(history.entries[..], [_, (_, HistoryEntry::RunNow)]), "{history:?}");
}

async fn a_write_and_its_suspension_have_the_same_effect_in_one_call_or_two(w: &World) {
    for is_refused in [false, true] {
        let workflow = started_workflow(w).await;
        let id = &workflow.lease.task_id;
        if is_refused {
            w.cancel(id).await;
        }
        let write = AdvanceRequest { writes: 1, unless_cancelled: true, ..first_advance(&workflow.lease, Vec::new()) };
        let transition = Transition::Suspend(Suspension { writes: 2, ..Suspension::default() });
        let settlement = Settlement { delivery: workflow.clone(), transition: transition.clone() };
        // The second round is the repetition after a lost reply.
        for _ in 0..2 {
            if !w.store().advance_and_settle(write.clone(), &settlement).await.unwrap() {
                w.settle_to(&workflow, transition.clone(), Status::Waiting).await;
            }
            assert_eq!(w.status(id).await, Status::Waiting);
        }
        let writes = w.store().history(id, &HistoryCursor::default()).await.unwrap().writes;
        assert_eq!((writes, resumptions(w).await.len()), if is_refused { (1, 1) } else { (2, 0) });
    }
}

async fn a_delivered_history_equals_the_stored_one(w: &World) {
    for text in ["\0\u{1}\\u0000\"\n".to_owned(), "long".repeat(1000)] {
        let workflow = started_workflow(w).await;
        let id = &workflow.lease.task_id;
        let cursor = w.store().history(id, &HistoryCursor::default()).await.unwrap().end;
        w.settle_to(&workflow, suspension(SuspensionKind::Idle, None), Status::Waiting).await;
        let value = serde_json::value::to_raw_value(&text).unwrap();
        w.store()
            .signal(SignalRequest { key: None, id: id.to_string(), workflow: id.clone(), name: "go".into(), value })
            .await
            .unwrap();
        assert_eq!(w.status(id).await, Status::Queued);

        let delivered =
            w.claim_with(Claim { kind: ClaimKind::Resumptions, ..claim_request(1) }).await.histories.remove(id);
        assert_eq!(delivered.is_some(), w.is_postgres() && text.len() < 100);
        let Some(delivered) = delivered else { continue };
        let outdated = HistoryCursor { fingerprint: "1".into(), ..cursor.clone() };
        for cursor in [HistoryCursor::default(), cursor, outdated] {
            let stored = w.store().history(id, &cursor).await.unwrap();
            assert_eq!(format!("{:?}", delivered.after(&cursor)), format!("{stored:?}"));
        }
    }
}

async fn a_step_that_ends_in_the_same_batch_as_the_suspension_resumes_its_workflow(w: &World) {
    let workflow = w.running(task("flow").workflow()).await;
    call_step(w, &workflow, task("step")).await;
    let settlements = vec![
        Settlement { delivery: w.claim_one().await, transition: Transition::Succeeded { result: None } },
        Settlement { delivery: workflow, transition: suspension(SuspensionKind::Idle, None) },
    ];
    w.store().settle(settlements).await.unwrap();
    assert_eq!(resumptions(w).await.len(), 1);
}

on_all_stores! {
    a_step_that_ends_in_the_same_batch_as_the_suspension_resumes_its_workflow,
    a_write_and_its_suspension_have_the_same_effect_in_one_call_or_two,
    a_delivered_history_equals_the_stored_one,
    a_workflow_that_yields_shares_the_starts_with_the_other_tasks,
    a_workflow_that_yields_can_ignore_signals_but_not_a_cancellation,
    a_timer_resumes_a_workflow_that_has_yielded_or_backs_off,
    a_signal_or_a_cancellation_resumes_a_workflow_before_or_after_any_suspension,
    a_backoff_is_a_failure_that_an_operator_can_end,
    a_released_task_is_queued_again_at_once,
    a_release_is_as_if_it_never_started,
    every_grant_of_one_attempt_has_its_own_token,
    a_release_writes_an_event,
    the_last_attempt_survives_a_release,
    the_lease_before_a_release_is_stale_although_the_attempt_is_the_same,
    a_released_task_cannot_be_lost,
    a_reclaimed_task_can_be_released_and_keeps_its_attempt,
}
