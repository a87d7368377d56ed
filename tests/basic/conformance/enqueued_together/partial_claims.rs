//! Tasks that were enqueued together and claimed by several workers, and batches with different settlements.

use std::time::Duration;

use dtq::store::{BATCH, Claim, SettleOutcome, Settlement, TaskQuery, Transition};
use dtq::types::event::EventKind;
use dtq::types::{Delay, Delivery, NewTask, Priority, Status, Unique, UniqueMode};
use dtq_tests::{DEFAULT, RETENTION, World, claim_request, failure, on_all_stores, queue, task, worker};

use super::neighbours::{RETENTIONS, ROW, ids, records, succeed_all};

const MINUTE: Duration = Duration::from_secs(60);
/// Two full batches and the beginning of a third one.
const MANY: usize = 2 * BATCH + 44;

async fn settle(w: &World, settlements: impl IntoIterator<Item = (Delivery, Transition)>) -> Vec<SettleOutcome> {
    let settlements = settlements.into_iter().map(|(delivery, transition)| Settlement { delivery, transition });
    w.store().settle(settlements.collect()).await.expect("settle")
}

const DONE: Transition = Transition::Succeeded { result: None };

async fn claims_of_any_size_take_them_in_order(w: &World) {
    for max in [1, 3, BATCH - 1, BATCH] {
        let queued = w.enqueue_many(MANY, || task("a").retention(Duration::ZERO)).await;
        let mut started = 0;
        while started < MANY {
            let claimed = w.claim_with(claim_request(max)).await;
            let expected = max.min(MANY - started);
            assert_eq!(ids(&claimed.deliveries), queued[started..started + expected]);
            started += expected;
            assert_eq!(claimed.more, started < MANY);
            succeed_all(w, &claimed.deliveries).await;
        }
        assert_eq!(w.stats().await.unfinished(), 0);
        for id in [&queued[0], &queued[BATCH], &queued[MANY - 1]] {
            assert_eq!(w.events_of(id).await, [EventKind::Queued, EventKind::Started, EventKind::Succeeded]);
        }
    }
}

async fn workers_take_parts_and_end_them_in_any_order(w: &World) {
    for retention in RETENTIONS {
        let queued = w.enqueue_many(MANY, || task("a").retention(retention)).await;
        let mut held: Vec<Delivery> = Vec::new();
        for round in 0.. {
            let (name, max) = [("w1", 1), ("w2", 30), ("w3", 7)][round % 3];
            let claim = Claim { worker: worker(name), ..claim_request(max) };
            let more = w.claim_with(claim).await.deliveries;
            if more.is_empty() {
                break;
            }
            held.extend(more);
        }
        assert_eq!(ids(&held), queued);
        // 7 and the number of tasks have no common factor, so each comes once, far from its neighbours.
        let mixed: Vec<_> = (0..MANY).map(|n| held[n * 7 % MANY].clone()).collect();
        for part in mixed.chunks(40) {
            succeed_all(w, part).await;
        }
        let stats = w.stats().await;
        assert_eq!(stats.unfinished(), 0);
        let kept = records(w, &queued).await;
        assert!(kept.iter().all(|record| record.is_some() != retention.is_zero()));
        assert!(kept.into_iter().flatten().all(|record| record.status == Status::Succeeded && record.attempt == 1));
    }
    assert_eq!(w.stats().await.succeeded, 2 * MANY as u64);
}

async fn all_transitions_mix_in_one_batch(w: &World) {
    for retention in RETENTIONS {
        w.enqueue_many(BATCH, || task("a").retention(retention)).await;
        let held = w.claim(BATCH).await;
        let transitions = [
            DONE,
            Transition::Retry { delay: MINUTE, failure: failure("again") },
            Transition::Succeeded { result: Some("1".into()) },
            Transition::Snooze { delay: MINUTE },
            Transition::Failed { failure: failure("no") },
            Transition::Cancelled { reason: "moot".into() },
            Transition::Release,
        ];
        let mixed: Vec<_> = held.into_iter().zip(transitions.into_iter().cycle()).collect();
        let expected: Vec<_> =
            mixed.iter().map(|(_, transition)| SettleOutcome::Applied(transition.status(true))).collect();
        assert_eq!(settle(w, mixed.clone()).await, expected);
        for ((delivery, _), settled) in mixed.iter().zip(expected) {
            let SettleOutcome::Applied(status) = settled else { panic!("{settled:?}") };
            let kept = w.get(&delivery.lease.task_id).await.map(|record| record.status);
            let is_gone = retention.is_zero() && matches!(status, Status::Succeeded | Status::Cancelled);
            assert_eq!(kept, (!is_gone).then_some(status));
        }
        w.advance(MINUTE);
        succeed_all(w, &w.drain(claim_request(BATCH)).await).await;
        assert_eq!(w.stats().await.unfinished(), 0);
    }
}

async fn a_stale_one_is_refused_and_the_others_are_applied(w: &World) {
    for retention in RETENTIONS {
        w.enqueue_many(ROW, || task("a").retention(retention)).await;
        let held = w.claim(ROW).await;
        // In the middle: one task ended, one was released and started again, and one lease never existed.
        w.fail(&held[1]).await;
        w.release(&held[3]).await;
        let again = w.claim_one().await;
        let mut forged = held.clone();
        forged[5].lease.token = held[6].lease.token.clone();
        let stale = [1, 3, 5];
        let answers = settle(w, forged.iter().cloned().map(|delivery| (delivery, DONE))).await;
        for (n, answer) in answers.into_iter().enumerate() {
            let expected =
                if stale.contains(&n) { SettleOutcome::Stale } else { SettleOutcome::Applied(Status::Succeeded) };
            assert_eq!(answer, expected, "{n}");
        }
        assert_eq!(w.stats().await.running, 2);
        succeed_all(w, &[again, held[5].clone()]).await;
        assert_eq!(w.stats().await.unfinished(), 0);
    }
}

async fn settlements_sent_twice_count_once(w: &World) {
    for (transition, retention) in
        [(DONE, RETENTION), (Transition::Succeeded { result: Some("1".into()) }, RETENTION), (DONE, Duration::ZERO)]
    {
        let before = w.stats().await.succeeded;
        let queued = w.enqueue_many(ROW, || task("a").retention(retention)).await;
        let held = w.claim(ROW).await;
        let part: Vec<_> = held[2..5].iter().cloned().map(|delivery| (delivery, transition.clone())).collect();
        let first = settle(w, part.clone()).await;
        assert_eq!(first, [SettleOutcome::Applied(Status::Succeeded); 3]);
        let seen = records(w, &queued).await;
        let stats = w.stats().await;
        // Without a record, the store does not know how the task ended.
        let known = if retention.is_zero() { SettleOutcome::Stale } else { first[0] };
        assert_eq!(settle(w, part).await, [known; 3]);
        assert_eq!((records(w, &queued).await, w.stats().await), (seen, stats));
        let whole = settle(w, held.iter().cloned().map(|delivery| (delivery, transition.clone()))).await;
        let applied = SettleOutcome::Applied(Status::Succeeded);
        assert_eq!(whole, [applied, applied, known, known, known, applied, applied]);
        let stats = w.stats().await;
        assert_eq!((stats.succeeded - before, stats.unfinished()), (ROW as u64, 0));
    }
}

async fn tasks_of_a_lost_reply_are_redelivered(w: &World) {
    for retention in RETENTIONS {
        let queued = w.enqueue_many(ROW, || task("a").retention(retention)).await;
        let received = w.claim(2).await;
        w.claim(3).await;
        let owned_leases = Some(received.iter().map(|delivery| delivery.lease.clone()).collect());
        let again = w.claim_with(Claim { owned_leases, ..claim_request(ROW) }).await.deliveries;
        assert_eq!(ids(&again), queued[2..]);
        assert!(again.iter().all(|delivery| delivery.lease.attempt == 1 && !delivery.reclaimed));
        succeed_all(w, &[again, received].concat()).await;
        assert_eq!(w.stats().await.unfinished(), 0);
        assert_eq!(w.events_of(&queued[3]).await, [EventKind::Queued, EventKind::Started, EventKind::Succeeded]);
    }
}

async fn leases_of_an_earlier_row_are_worth_nothing(w: &World) {
    let mut old = Vec::new();
    for _ in 0..3 {
        w.enqueue_many(ROW, || task("a").retention(Duration::ZERO)).await;
        let held = w.claim(4).await;
        let late = settle(w, old.iter().cloned().map(|delivery| (delivery, DONE))).await;
        assert_eq!(late, vec![SettleOutcome::Stale; old.len()]);
        let stats = w.stats().await;
        assert_eq!((stats.queued, stats.running), (3, 4));
        let all = [held, w.claim(ROW).await].concat();
        succeed_all(w, &all).await;
        old.extend(all);
    }
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn they_are_listed_by_their_status(w: &World) {
    let queued = w.enqueue_many(ROW, || task("a")).await;
    let held = w.claim(4).await;
    w.retry(&held[1], MINUTE).await;
    w.cancel(&queued[5]).await;
    let list = async |status| {
        let query = TaskQuery::new(queue(DEFAULT), status, 2);
        w.list(query).await.into_iter().map(|task| task.id).collect::<Vec<_>>()
    };
    assert_eq!(list(Status::Queued).await, [queued[4].clone(), queued[6].clone()]);
    assert_eq!(list(Status::Running).await, [0, 2, 3].map(|n| queued[n].clone()));
    assert_eq!(list(Status::Retrying).await, queued[1..2]);
    assert_eq!(list(Status::Cancelled).await, queued[5..6]);
}

/// Tasks that differ from the middle of the batch on keep their own values.
async fn halfway_everything_changes(w: &World) {
    const WHOLE: usize = 12;
    let changes: [fn(&mut NewTask); 6] = [
        |task| task.priority = Priority::new(9).unwrap(),
        |task| task.task = "b".into(),
        |task| task.delay = Delay::After(MINUTE),
        |task| task.policy.max_attempts = Some(2),
        |task| task.policy.retention = Duration::ZERO,
        |task| task.unique = Some(Unique::new(std::str::from_utf8(&task.payload).unwrap(), UniqueMode::UntilFinished)),
    ];
    for change in changes {
        for changed in [6..WHOLE, 0..6, 4..8, 5..6] {
            let mut row: Vec<_> = (0..WHOLE).map(|n| task("a").payload(n.to_string()).build()).collect();
            row[changed.clone()].iter_mut().for_each(change);
            let made = w.enqueue_new(row.clone()).await;
            for (new, record) in row.iter().zip(records(w, &made).await) {
                let record = record.expect("a record");
                assert_eq!((&record.task, &record.policy), (&new.task, &new.policy));
                assert_eq!((record.priority, &record.payload), (new.priority, &new.payload));
                assert_eq!(record.due_at.is_some(), new.delay != Delay::None);
                assert_eq!(record.unique_key.is_some(), new.unique.is_some());
            }
            let (mut ready, late): (Vec<_>, Vec<_>) =
                row.iter().zip(made).partition(|(new, _)| new.delay == Delay::None);
            ready.sort_by_key(|(new, _)| 9 - new.priority.level());
            let ready: Vec<_> = ready.into_iter().map(|(_, id)| id).collect();
            let held = w.drain(claim_request(5)).await;
            assert_eq!(ids(&held), ready, "{changed:?}");
            succeed_all(w, &held).await;
            w.advance(MINUTE);
            assert_eq!(w.stats().await.unfinished(), late.len() as u64);
            let held = w.drain(claim_request(BATCH)).await;
            assert_eq!(held.len(), late.len());
            succeed_all(w, &held).await;
            assert_eq!(w.stats().await.unfinished(), 0);
        }
    }
}

on_all_stores! {
    claims_of_any_size_take_them_in_order,
    workers_take_parts_and_end_them_in_any_order,
    all_transitions_mix_in_one_batch,
    a_stale_one_is_refused_and_the_others_are_applied,
    settlements_sent_twice_count_once,
    tasks_of_a_lost_reply_are_redelivered,
    leases_of_an_earlier_row_are_worth_nothing,
    they_are_listed_by_their_status,
    halfway_everything_changes,
}
