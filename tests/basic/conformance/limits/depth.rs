//! Depth limits.

use std::time::Duration;

use dtq::store::{EnqueueOutcome, QueueFull, Refusal};
use dtq::types::Status;
use dtq::types::event::EventKind;
use dtq::types::limits::LimitChanges;
use dtq_tests::{
    DEFAULT, LEASE, NIGHTLY, Reply, TaskBuilder, World, claim_request, due_run, every, existing, in_progress,
    on_all_stores, promptly, queue, task,
};
use tokio::task::JoinSet;

use super::parked::unique;

const MINUTE: Duration = Duration::from_secs(60);

const SECOND: Duration = Duration::from_secs(1);

fn full(answer: &EnqueueOutcome) -> Option<&QueueFull> {
    if let EnqueueOutcome::Refused(Refusal::Full(full)) = answer { Some(full) } else { None }
}

async fn enqueue(w: &World, tasks: impl IntoIterator<Item = TaskBuilder>) -> Vec<EnqueueOutcome> {
    w.enqueue_all(tasks.into_iter().map(TaskBuilder::build).collect()).await
}

/// True when one more task is accepted.
async fn takes_one(w: &World) -> bool {
    enqueue(w, [task("one more")]).await[0].is_new()
}

async fn what_is_ready_or_scheduled_counts_and_what_runs_does_not(w: &World) {
    w.set_limits(LimitChanges::new().depth(4)).await;
    w.enqueue_many(4, || task("a")).await;
    assert!(!takes_one(w).await);
    let held = w.claim(4).await;
    assert!(takes_one(w).await);
    w.enqueue(task("later").delay(SECOND * 60)).await;
    w.retry(&held[0], SECOND * 60).await;
    w.snooze(&held[1], SECOND * 60).await;
    let refused = enqueue(w, [task("a")]).await.remove(0);
    let about = full(&refused).expect("refused");
    assert_eq!((about.depth, about.limit), (4, 4));
    assert_eq!((about.queue.as_str(), w.stats().await.unfinished()), (DEFAULT, 6));
    assert_eq!(w.limits().await.depth, 4);
    w.cancel(&held[0].lease.task_id).await;
    assert!(takes_one(w).await);
}

async fn a_batch_is_accepted_in_order_as_far_as_it_fits(w: &World) {
    for (limit, batch) in [(10, 12), (200, 300)] {
        let depth = w.limits().await.depth;
        w.set_limits(LimitChanges::new().depth(limit)).await;
        let answers = enqueue(w, (0..batch).map(|_| task("a"))).await;
        let (taken, refused) = answers.split_at(usize::try_from(u64::from(limit) - depth).unwrap());
        assert!(taken.iter().all(Reply::is_new));
        assert!(refused.iter().all(|answer| full(answer).is_some_and(|full| full.depth == u64::from(limit))));
        assert_eq!(w.stats().await.queued, u64::from(limit));
        for answer in [&taken[0], &taken[taken.len() - 1]] {
            assert_eq!(w.events_of(answer.id()).await, [EventKind::Queued]);
        }
    }
}

async fn a_task_of_a_known_key_is_never_refused(w: &World) {
    w.set_limits(LimitChanges::new().depth(2)).await;
    let known = w.enqueue_new(["a", "b"].map(|key| task("a").unique(key).build()).to_vec()).await;
    let mixed = enqueue(w, ["a", "new", "b", "new"].map(|key| task("a").unique(key))).await;
    assert_eq!([mixed[0].clone(), mixed[2].clone()], [0, 1].map(|n| existing(&known[n])));
    assert!(full(&mixed[1]).is_some() && full(&mixed[3]).is_some());
    w.claim(2).await;
    let taken = enqueue(w, ["new", "new"].map(|key| task("a").unique(key))).await;
    assert!(taken[0].is_new(), "a refused task owns no key");
    assert_eq!(taken[1], existing(taken[0].id()));
}

async fn what_is_in_the_queue_never_meets_the_limit_again(w: &World) {
    w.enqueue_many(6, || task("a")).await;
    let held = w.claim(6).await;
    w.enqueue_many(3, || task("b")).await;
    w.set_limits(LimitChanges::new().depth(0)).await;
    w.retry(&held[0], SECOND).await;
    w.snooze(&held[1], SECOND).await;
    w.release(&held[2]).await;
    w.advance(LEASE * 2);
    let all = w.drain(claim_request(20)).await;
    let taken = w.drain(dtq::store::Claim { sweep: true, ..claim_request(20) }).await;
    assert_eq!(all.len() + taken.len(), 9, "6 that ran, and 3 that waited");
    assert!(!takes_one(w).await);
}

async fn a_limit_is_lifted(w: &World) {
    w.set_limits(LimitChanges::new().depth(0)).await;
    assert!(!takes_one(w).await);
    w.set_limits(LimitChanges::new().no_depth()).await;
    assert!(takes_one(w).await);
    assert_eq!(w.limits().await.max_depth, None);
}

async fn many_producers_at_once_do_not_pass_it(w: &World) {
    w.set_limits(LimitChanges::new().depth(50)).await;
    let stores = [w.store(), w.second_store().await];
    let mut producers = JoinSet::new();
    for n in 0..8 {
        let store = stores[n % 2].clone();
        producers.spawn(async move {
            let mut taken = 0;
            for _ in 0..10 {
                let tasks = (0..3).map(|_| task("a").build()).collect();
                taken += store.enqueue(tasks).await.unwrap().iter().filter(|answer| answer.is_new()).count();
            }
            taken
        });
    }
    let taken: usize = promptly("the producers", producers.join_all()).await.into_iter().sum();
    assert_eq!((taken, w.stats().await.queued), (50, 50));
}

async fn other_queues_take_what_comes(w: &World) {
    w.set_limits(LimitChanges::new().depth(0)).await;
    let answers = enqueue(w, [task("a"), task("a").queue("other")]).await;
    assert_eq!((answers[0].is_new(), answers[1].is_new()), (false, true));
    assert_eq!(w.status(answers[1].id()).await, Status::Queued);
}

async fn a_full_queue_answers_a_known_key(w: &World) {
    let keyed = |key: &str| task("a").key(key);
    w.set_limits(LimitChanges::new().depth(2)).await;
    let done = w.running(keyed("done")).await;
    w.succeed(&done).await;
    let waiting = w.enqueue(keyed("waiting")).await;
    let owner = w.enqueue(unique()).await;
    let answers = w
        .enqueue_all(
            [keyed("done"), keyed("waiting"), unique().payload("\"new\""), keyed("new"), task("a")]
                .map(TaskBuilder::build)
                .to_vec(),
        )
        .await;
    assert_eq!(answers[0], existing(&done.lease.task_id));
    assert_eq!(answers[1], in_progress(&waiting));
    assert_eq!(answers[2], existing(&owner));
    for answer in &answers[3..] {
        assert!(
            matches!(answer, EnqueueOutcome::Refused(Refusal::Full(QueueFull { depth: 2, limit: 2, .. }))),
            "{answer:?}"
        );
    }
    assert_eq!(w.stats().await.unfinished(), 2);
    assert_eq!(w.find_by_key("new").await, None, "what was refused owns no key");
    w.cancel(&waiting).await;
    let new = w.enqueue(keyed("new")).await;
    assert_eq!(w.find_by_key("new").await, Some(new));
}

async fn tasks_with_keys_and_without_share_the_room(w: &World) {
    w.set_limits(LimitChanges::new().depth(3)).await;
    let batch =
        [task("a").key("one"), task("a"), task("a").key("two").delay(MINUTE), task("a").key("three"), task("a")];
    let answers = w.enqueue_all(batch.map(TaskBuilder::build).to_vec()).await;
    let created: Vec<_> = answers.iter().map(Reply::is_new).collect();
    assert_eq!(created, [true, true, true, false, false]);
    for answer in &answers[3..] {
        assert!(
            matches!(answer, EnqueueOutcome::Refused(Refusal::Full(QueueFull { depth: 3, limit: 3, .. }))),
            "{answer:?}"
        );
    }
    for answer in &answers[..3] {
        assert_eq!(w.events_of(answer.id()).await, [EventKind::Queued]);
    }
    assert_eq!(w.events(&[queue(DEFAULT)]).await.len(), 3);
    assert_eq!(w.limits().await.depth, 3);
}

async fn schedules_and_what_they_fire_have_no_depth_limit(w: &World) {
    w.set_limits(LimitChanges::new().depth(1)).await;
    let id = w.planned(every(60, NIGHTLY), MINUTE).await;
    assert_eq!(w.limits().await.depth, 0, "a schedule is no task");
    let first = w.enqueue(task("a")).await;
    assert!(!w.enqueue_again(task("a")).await.is_new());
    w.advance(MINUTE);
    let tick = w.claim_with(claim_request(0)).await.due_schedules.remove(0);
    w.ran(due_run(&tick, 2, MINUTE)).await;
    assert_eq!((w.limits().await.depth, w.schedule(&id).await.expect("it stands").enqueued), (3, 2));
    let held = w.claim(10).await;
    assert_eq!((held.len(), &held[0].lease.task_id), (3, &first));
    // Nor does a requeued task.
    w.enqueue(task("a")).await;
    w.fail(&held[0]).await;
    w.requeue(&first).await;
    assert_eq!(w.limits().await.depth, 2);
}

on_all_stores! {
    what_is_ready_or_scheduled_counts_and_what_runs_does_not,
    a_batch_is_accepted_in_order_as_far_as_it_fits,
    a_task_of_a_known_key_is_never_refused,
    what_is_in_the_queue_never_meets_the_limit_again,
    a_limit_is_lifted,
    many_producers_at_once_do_not_pass_it,
    other_queues_take_what_comes,
    a_full_queue_answers_a_known_key,
    tasks_with_keys_and_without_share_the_room,
    schedules_and_what_they_fire_have_no_depth_limit,
}
