//! Requeuing finished tasks.

use std::time::Duration;

use bytes::Bytes;
use dtq::store::{
    ActionOutcome, ClaimKind, RequeueFrom, RequeueMode, SettleOutcome, Target, TaskAction, Transition, WaitRequest,
};
use dtq::types::event::EventKind;
use dtq::types::{Priority, Status};
use dtq_tests::{DEFAULT, World, failure, on_all_stores, promptly, queue, task, unknown_id, with};

use crate::dead_letters::discard::dead;
use crate::pruning::{large, prune};

const DAY: Duration = Duration::from_secs(24 * 3600);

fn from(from: RequeueFrom) -> TaskAction {
    TaskAction::requeue(from)
}

fn finished() -> impl Iterator<Item = Status> {
    Status::ALL.into_iter().filter(|status| status.is_terminal())
}

async fn any_finished_task_can_be(w: &World) {
    for status in finished() {
        let id = w.create_with_status(status).await.id;
        let mut before = w.record(&id).await;
        before.policy.ttl = None;
        assert_eq!(w.act_on(&id, from(RequeueFrom::Finished)).await, ActionOutcome::Done, "{status}");
        let after = w.record(&id).await;
        assert_eq!((after.status, after.attempt), (Status::Queued, 1), "{status}");
        let requeued = after.requeued.expect("it says so");
        assert_eq!((requeued.times, requeued.attempts), (1, before.attempt), "{status}");
        let kept =
            with!(after.clone(), status = status, finished_at = before.finished_at, result = before.result.clone());
        assert_eq!(kept, with!(before, requeued = Some(requeued), started_at = None, worker = None), "{status}");
        assert_eq!((after.finished_at, after.result, after.due_at), (None, None, None), "{status}");
        assert_eq!(w.dead_letters_of(id.queue()).await, [], "{status}");
        assert_eq!(w.stats_of(id.queue().as_str()).await.queued, 1, "{status}");
    }
}

async fn it_runs_as_any_other_then(w: &World) {
    for status in finished() {
        let id = w.create_with_status(status).await.id;
        w.act_on(&id, from(RequeueFrom::Finished)).await;
        let again = w.claim_one_of(id.queue().as_str()).await;
        assert_eq!((&again.lease.task_id, again.lease.attempt, again.reclaimed), (&id, 1, false), "{status}");
        w.succeed(&again).await;
        let record = w.record(&id).await;
        assert_eq!((record.status, record.result.as_deref()), (Status::Succeeded, Some(&b"\"done\""[..])), "{status}");
        let events = w.events_of(&id).await;
        let end = [EventKind::Requeued, EventKind::Started, EventKind::Succeeded];
        assert!(events.ends_with(&end), "{status}: {events:?}");
    }
}

async fn what_is_not_finished_is_left_alone(w: &World) {
    for status in Status::ALL.into_iter().filter(|status| !status.is_terminal()) {
        let id = w.create_with_status(status).await.id;
        let before = w.snapshot(&id).await;
        for action in [from(RequeueFrom::Finished), TaskAction::Discard, TaskAction::Purge] {
            assert_eq!(w.act_on(&id, action).await, ActionOutcome::InvalidStatus(status));
        }
        assert_eq!(w.snapshot(&id).await, before, "{status}");
    }
}

async fn which_finished_tasks_may_be_is_the_callers_choice(w: &World) {
    for status in finished() {
        let id = w.create_with_status(status).await.id;
        if status != Status::DeadLettered {
            let outcome = w.act_on(&id, from(RequeueFrom::DeadLetters)).await;
            assert_eq!(outcome, ActionOutcome::InvalidStatus(status), "only dead letters were meant");
        }
        let outcome = w.act_on(&id, from(RequeueFrom::Unsuccessful)).await;
        let expected =
            if status == Status::Succeeded { ActionOutcome::InvalidStatus(status) } else { ActionOutcome::Done };
        assert_eq!(outcome, expected, "{status}");
    }
}

async fn what_is_unknown_or_forgotten_is_not_found(w: &World) {
    let never = unknown_id("never");
    assert_eq!(w.act_on(&never, from(RequeueFrom::Finished)).await, ActionOutcome::NotFound);
    let unkept = w.running(task("a").no_dead_letter().retention(Duration::ZERO)).await;
    w.fail(&unkept).await;
    assert_eq!(w.act_on(&unkept.lease.task_id, from(RequeueFrom::Finished)).await, ActionOutcome::NotFound);
    let old = w.running(task("a")).await;
    w.fail(&old).await;
    w.advance(31 * DAY);
    for action in [from(RequeueFrom::Finished), TaskAction::Discard, TaskAction::Purge] {
        assert_eq!(w.act_on(&old.lease.task_id, action).await, ActionOutcome::NotFound);
    }
}

async fn it_goes_to_the_end_of_its_priority(w: &World) {
    let dead = w.running(task("a").priority(7)).await;
    w.fail(&dead).await;
    let low = w.enqueue(task("a").priority(3)).await;
    let high = w.enqueue(task("a").priority(9)).await;
    let same = w.enqueue(task("a").priority(7)).await;
    w.requeue(&dead.lease.task_id).await;
    let order: Vec<_> =
        w.claim(9).await.into_iter().map(|delivery| (delivery.priority.level(), delivery.lease.task_id)).collect();
    assert_eq!(order, [(9, high), (7, same), (7, dead.lease.task_id), (3, low)]);
    assert_eq!(dead.priority, Priority::new(7).expect("a priority"));
}

async fn a_waiting_worker_is_woken(w: &World) {
    let dead = w.running(task("a")).await;
    w.fail(&dead).await;
    assert!(w.claim(1).await.is_empty());
    let store = w.store();
    let wait = WaitRequest {
        kind: ClaimKind::Tasks,
        queues: vec![queue(DEFAULT)],
        timeout: Duration::from_secs(600),
        unknown: Vec::new(),
    };
    let waiter = tokio::spawn(async move { store.wait(wait).await });
    w.requeue(&dead.lease.task_id).await;
    promptly("it is woken", waiter).await.expect("it ends").expect("wait");
}

async fn new_arguments_are_kept_byte_for_byte(w: &World) {
    let payloads: [&[u8]; 8] = [
        br#"{"n":18446744073709551616,"f":1e400,"d":0.1000000000000000055511151231257827}"#,
        "{\"line\":\"a\u{2028}b\u{2029}c\",\"rtl\":\"\u{202e}\u{1F600}\"}".as_bytes(),
        br#"{"nul":"\u0000","escaped":"\\n\n"}"#,
        b"{\"raw\":\"\0\x01\x7f\r\n\"}",
        b"",
        b"{}",
        b"\xff\xfe not text",
        b"p1:x\nQ1 5 1-0",
    ];
    for payload in payloads {
        let dead = w.running(task("a")).await;
        w.fail(&dead).await;
        let action = TaskAction::Requeue {
            payload_hash: None,
            from: RequeueFrom::DeadLetters,
            payload: Some(Bytes::from_static(payload)),
            mode: RequeueMode::Continue,
            force: false,
        };
        assert_eq!(w.act_on(&dead.lease.task_id, action).await, ActionOutcome::Done);
        assert_eq!(w.record(&dead.lease.task_id).await.payload, payload);
        let again = w.claim_one().await;
        assert_eq!(again.payload, payload);
        w.retry(&again, Duration::ZERO).await;
        w.advance(Duration::from_secs(1));
        let third = w.claim_one().await;
        assert_eq!((third.lease.attempt, &third.payload[..]), (2, payload));
        w.fail(&third).await;
        assert_eq!(w.record(&dead.lease.task_id).await.payload, payload);
        w.requeue(&dead.lease.task_id).await;
        let fourth = w.claim_one().await;
        assert_eq!(fourth.payload, payload, "the edited arguments stay");
        w.succeed(&fourth).await;
    }
}

async fn the_old_leases_are_worth_nothing(w: &World) {
    let old = w.running(task("a")).await;
    w.fail(&old).await;
    w.requeue(&old.lease.task_id).await;
    let settled = |verdict| async { w.settle(&old, verdict).await };
    assert_eq!(
        settled(Transition::Failed { failure: failure("no way") }).await,
        SettleOutcome::Stale,
        "a late second copy"
    );
    assert_eq!(settled(Transition::Succeeded { result: None }).await, SettleOutcome::Stale);
    let now = w.claim_one().await;
    assert_eq!(now.lease.attempt, old.lease.attempt);
    assert_ne!(now.lease.token, old.lease.token);
    assert_eq!(settled(Transition::Succeeded { result: None }).await, SettleOutcome::Stale);
    assert_eq!(w.renew(&[&old.lease]).await, [dtq::store::RenewOutcome::Lost]);
    w.succeed(&now).await;
}

async fn a_requeue_deletes_a_requested_cancellation(w: &World) {
    let held = w.running(task("a")).await;
    w.cancel(&held.lease.task_id).await;
    w.drop_task(&held).await;
    w.requeue(&held.lease.task_id).await;
    let again = w.claim_one().await;
    assert_eq!(w.renew(&[&again.lease]).await, [dtq::store::RenewOutcome::Renewed]);
    assert!(!w.record(&held.lease.task_id).await.cancel_requested);
    w.retry(&again, Duration::ZERO).await;
}

async fn an_old_result_is_forgotten(w: &World) {
    let done = w.create_with_status(Status::Succeeded).await.id;
    assert!(w.record(&done).await.result.is_some());
    w.act_on(&done, from(RequeueFrom::Finished)).await;
    let again = w.claim_one_of(done.queue().as_str()).await;
    w.settle_to(&again, Transition::Succeeded { result: None }, Status::Succeeded).await;
    assert_eq!(w.record(&done).await.result, None);
}

async fn a_task_that_finished_again_since_it_was_seen_is_left_alone(w: &World) {
    let first = w.running(task("a").max_attempts(1)).await;
    let id = first.lease.task_id.clone();
    w.fail(&first).await;
    let seen = w.record(&id).await.finished_at;
    w.advance(Duration::from_secs(1));
    w.requeue(&id).await;
    let second = w.claim_one().await;
    w.fail(&second).await;
    let before = w.snapshot(&id).await;
    for action in [from(RequeueFrom::DeadLetters), TaskAction::Discard, TaskAction::Purge] {
        let target = Target { id: id.clone(), finished_at: seen };
        assert_eq!(w.act(vec![target], action).await, [ActionOutcome::Changed]);
    }
    assert_eq!(w.snapshot(&id).await, before);
    let target = Target { id: id.clone(), finished_at: w.record(&id).await.finished_at };
    assert_eq!(w.act(vec![target], from(RequeueFrom::DeadLetters)).await, [ActionOutcome::Done]);
}

async fn twice_in_one_step_is_once(w: &World) {
    let dead = w.running(task("a")).await;
    w.fail(&dead).await;
    let target = || Target::from(dead.lease.task_id.clone());
    let outcome = w.act(vec![target(), target()], from(RequeueFrom::DeadLetters)).await;
    assert_eq!(outcome, [ActionOutcome::Done, ActionOutcome::InvalidStatus(Status::Queued)]);
    assert_eq!(w.claim(9).await.len(), 1);
}

async fn a_discarded_letter_can_be_requeued_by_id(w: &World) {
    let id = dead(w).await;
    w.act_on(&id, TaskAction::Discard).await;
    w.requeue(&id).await;
    assert_eq!(w.record(&id).await.discarded_at, None);
    let again = w.claim_one().await;
    w.fail(&again).await;
    assert_eq!(w.dead_letters().await.len(), 1);
    assert_eq!(w.record(&id).await.discarded_at, None);
    assert_eq!(w.act_on(&id, TaskAction::Discard).await, ActionOutcome::Done);
    assert_eq!(w.dead_letters().await, []);
}

async fn a_cancelled_task_without_its_payload_is_not_requeued(w: &World) {
    let id = w.create_as(Status::Cancelled, large().key("k")).await.id;
    assert_eq!(prune(w, 0).await.tasks, 1);
    assert_eq!(w.enqueue_again(large().key("k")).await.key_owner(), Some((&id, false)));
    assert_eq!(w.client().requeue([id]).send("").await.unwrap(), [ActionOutcome::Pruned]);
}

on_all_stores! {
    any_finished_task_can_be,
    it_runs_as_any_other_then,
    what_is_not_finished_is_left_alone,
    which_finished_tasks_may_be_is_the_callers_choice,
    what_is_unknown_or_forgotten_is_not_found,
    it_goes_to_the_end_of_its_priority,
    a_waiting_worker_is_woken,
    new_arguments_are_kept_byte_for_byte,
    the_old_leases_are_worth_nothing,
    a_requeue_deletes_a_requested_cancellation,
    an_old_result_is_forgotten,
    a_task_that_finished_again_since_it_was_seen_is_left_alone,
    twice_in_one_step_is_once,
    a_discarded_letter_can_be_requeued_by_id,
    a_cancelled_task_without_its_payload_is_not_requeued,
}
