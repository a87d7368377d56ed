//! Tasks that were enqueued together, in queues that are purged, paused or limited.

use std::time::Duration;

use dtq::store::{ActionOutcome, EnqueueOutcome, Refusal, Transition};
use dtq::types::Status;
use dtq::types::limits::LimitChanges;
use dtq_tests::{Reply, World, on_all_stores, task};

use super::neighbours::{AT, RETENTIONS, ROW, assert_run_out, ids, neighbours, records, succeed_all};

async fn a_purge_takes_those_that_wait(w: &World) {
    for retention in RETENTIONS {
        for stops in [false, true] {
            let row = w.enqueue_many(ROW, || task("a").retention(retention)).await;
            let held = w.claim(AT).await;
            let before = records(w, &row[..AT]).await;
            assert_eq!(w.cancel_backlog().await, 4);
            if stops {
                w.tasks().cancel("not needed").await.expect("cancel");
                for delivery in &held {
                    w.settle_to(delivery, Transition::Release, Status::Cancelled).await;
                }
            } else {
                assert_eq!(records(w, &row[..AT]).await, before);
                succeed_all(w, &held).await;
            }
            assert_run_out(w, &[]).await;
        }
    }
}

async fn a_paused_queue_gives_none_of_it(w: &World) {
    let row = w.enqueue_many(ROW, || task("a")).await;
    let held = w.claim(AT).await;
    w.pause("default").await;
    assert!(w.claim(ROW).await.is_empty());
    let late = w.enqueue_many(ROW, || task("a")).await;
    succeed_all(w, &held).await;
    assert!(w.claim(ROW).await.is_empty());
    w.resume("default").await;
    assert_run_out(w, &[&row[AT..], &late].concat()).await;
}

/// With a limit of two, each task that ends lets the next one start, in order. Some may run before the limit is set.
async fn under_a_limit(w: &World, retention: Duration, limit: LimitChanges, before: usize) {
    let row = w.enqueue_many(ROW, || task("a").retention(retention)).await;
    let mut held = w.claim(before).await;
    w.set_limits(limit).await;
    let mut started = before;
    loop {
        let more = w.claim(ROW).await;
        assert_eq!(ids(&more), row[started..started + more.len()]);
        started += more.len();
        held.extend(more);
        assert!(held.len() <= before.max(2));
        if held.is_empty() {
            break;
        }
        let transitions = [Transition::Succeeded { result: None }, Transition::Cancelled { reason: "moot".into() }];
        let transition = transitions[started % 2].clone();
        let status = transition.status(true);
        w.settle_to(&held.remove(0), transition, status).await;
    }
    assert_eq!((started, w.stats().await.unfinished()), (ROW, 0));
}

async fn a_limit_of_their_kind_holds_some_back(w: &World) {
    for retention in RETENTIONS {
        for before in [0, 1, 5] {
            under_a_limit(w, retention, LimitChanges::new().task_concurrency("a", 2), before).await;
            w.set_limits(LimitChanges::new().no_task_concurrency("a")).await;
        }
    }
}

async fn a_limit_of_the_queue_holds_some_back(w: &World) {
    for retention in RETENTIONS {
        for before in [0, 1, 5] {
            under_a_limit(w, retention, LimitChanges::new().concurrency(2), before).await;
            w.set_limits(LimitChanges::new().no_concurrency()).await;
        }
    }
}

async fn those_that_were_held_back_start_when_the_limit_goes(w: &World) {
    let row = w.enqueue_many(ROW, || task("a")).await;
    w.set_limits(LimitChanges::new().task_concurrency("a", 1)).await;
    let held = w.claim(ROW).await;
    assert_eq!(held.len(), 1);
    assert_eq!(w.cancel(&row[AT]).await, ActionOutcome::Done);
    w.set_limits(LimitChanges::new().no_task_concurrency("a")).await;
    succeed_all(w, &held).await;
    assert_run_out(w, &neighbours(&row)[1..]).await;
}

async fn a_full_queue_accepts_as_many_as_fit(w: &World) {
    for retention in RETENTIONS {
        w.set_limits(LimitChanges::new().depth(5)).await;
        for _ in 0..2 {
            let row = vec![task("a").retention(retention).build(); ROW];
            let taken = w.enqueue_all(row).await;
            let refused = 5;
            assert!(taken[..refused].iter().all(Reply::is_new), "{taken:?}");
            let is_full = |reply: &_| matches!(reply, EnqueueOutcome::Refused(Refusal::Full(full)) if full.limit == 5);
            assert!(taken[refused..].iter().all(is_full), "{taken:?}");
            // Running tasks do not count.
            let held = w.claim(ROW).await;
            assert!(ids(&held).iter().eq(taken[..refused].iter().map(Reply::id)));
            succeed_all(w, &held).await;
        }
        w.set_limits(LimitChanges::new().no_depth()).await;
    }
}

on_all_stores! {
    a_purge_takes_those_that_wait,
    a_paused_queue_gives_none_of_it,
    a_limit_of_their_kind_holds_some_back,
    a_limit_of_the_queue_holds_some_back,
    those_that_were_held_back_start_when_the_limit_goes,
    a_full_queue_accepts_as_many_as_fit,
}
