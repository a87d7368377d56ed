//! Discarding and purging dead letters.

use std::time::Duration;

use dtq::store::{ActionOutcome, RequeueFrom, TaskAction};
use dtq::types::{Status, TaskId};
use dtq_tests::{World, on_all_stores, task, with};
use futures_util::future::join_all;

const DAY: Duration = Duration::from_secs(24 * 3600);

pub(crate) async fn dead(w: &World) -> TaskId {
    let held = w.running(task("a")).await;
    w.fail(&held).await;
    held.lease.task_id
}

fn requeue() -> TaskAction {
    TaskAction::requeue(RequeueFrom::DeadLetters)
}

async fn a_discarded_letter_leaves_the_list_and_keeps_its_record(w: &World) {
    let id = dead(w).await;
    let before = w.record(&id).await;
    let counts = w.stats().await;
    let events = w.events_of(&id).await;
    w.advance(Duration::from_secs(5));
    assert_eq!(w.act_on(&id, TaskAction::Discard).await, ActionOutcome::Done);
    assert_eq!(w.dead_letters().await, []);
    let after = w.record(&id).await;
    let at = after.discarded_at.expect("it is marked");
    w.assert_passed(at.since(before.finished_at.expect("it is dead")), Duration::from_secs(5));
    assert_eq!(with!(after, discarded_at = None), before);
    assert_eq!((w.stats().await, w.events_of(&id).await), (with!(counts, dead_letters = 0), events));
}

async fn a_discarded_letter_is_discarded_once(w: &World) {
    let id = dead(w).await;
    w.act_on(&id, TaskAction::Discard).await;
    let before = w.snapshot(&id).await;
    for action in [TaskAction::Discard, TaskAction::Purge, requeue()] {
        assert_eq!(w.act_on(&id, action).await, ActionOutcome::Discarded);
    }
    assert_eq!(w.snapshot(&id).await, before);
}

async fn a_discarded_letter_goes_when_it_would_have_gone(w: &World) {
    let id = dead(w).await;
    w.advance(20 * DAY);
    w.act_on(&id, TaskAction::Discard).await;
    w.advance(9 * DAY);
    assert!(w.get(&id).await.is_some());
    w.advance(2 * DAY);
    assert_eq!(w.get(&id).await, None);
}

async fn a_purged_letter_leaves_nothing(w: &World) {
    let id = dead(w).await;
    let counts = w.stats().await;
    assert_eq!(w.act_on(&id, TaskAction::Purge).await, ActionOutcome::Done);
    assert_eq!((w.get(&id).await, w.dead_letters().await), (None, vec![]));
    assert_eq!(w.stats().await, with!(counts, dead_letters = 0), "the counts of the past stay");
    for action in [TaskAction::Discard, TaskAction::Purge, requeue()] {
        assert_eq!(w.act_on(&id, action).await, ActionOutcome::NotFound);
    }
}

async fn only_dead_letters_can_be_discarded_or_purged(w: &World) {
    for status in Status::ALL.into_iter().filter(|&status| status != Status::DeadLettered) {
        let id = w.create_with_status(status).await.id;
        let before = w.snapshot(&id).await;
        for action in [TaskAction::Discard, TaskAction::Purge] {
            assert_eq!(w.act_on(&id, action).await, ActionOutcome::InvalidStatus(status));
        }
        assert_eq!(w.snapshot(&id).await, before, "{status}");
    }
}

/// Dead letters between others in the list.
async fn its_neighbours_stay(w: &World) {
    let mut ids = Vec::new();
    for _ in 0..6 {
        ids.push(dead(w).await);
    }
    w.act_on(&ids[1], TaskAction::Discard).await;
    w.act_on(&ids[2], TaskAction::Purge).await;
    w.act_on(&ids[4], requeue()).await;
    let left: Vec<_> = w.dead_letters().await.into_iter().map(|letter| letter.id).collect();
    assert_eq!(left, [ids[0].clone(), ids[3].clone(), ids[5].clone()]);
}

async fn of_concurrent_actions_one_wins_and_the_others_report_the_new_status(w: &World) {
    let other = w.second_store().await;
    for _ in 0..25 {
        let id = dead(w).await;
        let actions =
            [requeue(), TaskAction::Discard, TaskAction::Purge, requeue(), TaskAction::Purge, TaskAction::Discard];
        let act = |(n, action): (usize, TaskAction)| {
            let id = id.clone();
            let store = if n % 2 == 0 { w.store() } else { other.clone() };
            async move {
                let queue = id.queue().clone();
                let actor = dtq::types::Actor::new("tests", "a race");
                let targets = vec![id.clone().into()];
                let description = id.to_string();
                let request = dtq::store::ActionRequest { queue, targets, action, description, actor, dry_run: false };
                store.act(request).await.expect("act").remove(0)
            }
        };
        let outcomes = join_all(actions.clone().into_iter().enumerate().map(act)).await;
        let winners: Vec<_> = (0..outcomes.len()).filter(|&n| outcomes[n] == ActionOutcome::Done).collect();
        assert_eq!(winners.len(), 1, "{outcomes:?}");
        let expected = match actions[winners[0]] {
            TaskAction::Discard => ActionOutcome::Discarded,
            TaskAction::Purge => ActionOutcome::NotFound,
            _ => ActionOutcome::InvalidStatus(Status::Queued),
        };
        let losers = outcomes.iter().filter(|outcome| **outcome != ActionOutcome::Done);
        assert!(losers.clone().all(|outcome| *outcome == expected), "{outcomes:?}");
        for held in w.claim(9).await {
            w.succeed(&held).await;
        }
        assert_eq!(w.dead_letters().await, []);
    }
}

on_all_stores! {
    a_discarded_letter_leaves_the_list_and_keeps_its_record,
    a_discarded_letter_is_discarded_once,
    a_discarded_letter_goes_when_it_would_have_gone,
    a_purged_letter_leaves_nothing,
    only_dead_letters_can_be_discarded_or_purged,
    its_neighbours_stay,
    of_concurrent_actions_one_wins_and_the_others_report_the_new_status,
}
