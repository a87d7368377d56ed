//! Enqueuing.

use std::collections::HashSet;
use std::time::Duration;

use dtq::store::EnqueueOutcome;
use dtq::types::event::EventKind;
use dtq::types::{Policy, Priority, Status, Timestamp};
use dtq_tests::{World, claim_request, in_progress, on_all_stores, task};

async fn a_new_task_is_queued_with_all_it_was_given(w: &World) {
    let id = w.enqueue(task("billing::charge").priority(7).payload("{\"order\":17}")).await;
    let record = w.record(&id).await;
    assert_eq!((record.id, record.task.as_str(), record.status), (id, "billing::charge", Status::Queued));
    assert_eq!((record.attempt, record.priority), (1, Priority::new(7).unwrap()));
    assert_eq!((record.policy, record.payload.as_ref()), (Policy::DEFAULT, &b"{\"order\":17}"[..]));
    assert_eq!((record.result, record.due_at, record.finished_at), (None, None, None));
    assert_eq!((record.attempts, record.cancel_requested), (vec![], false));
}

async fn accepting_a_task_is_reported_as_one_queued_event(w: &World) {
    let id = w.enqueue(task("a")).await;
    let events = w.full_events_of(&id).await;
    assert_eq!(events.len(), 1);
    assert_eq!((events[0].kind, events[0].attempt), (EventKind::Queued, 1));
    w.assert_same_step(events[0].at, w.record(&id).await.enqueued_at);
}

fn policy_with(change: impl FnOnce(&mut Policy)) -> Policy {
    let mut policy = Policy::DEFAULT;
    change(&mut policy);
    policy
}

async fn every_policy_survives(w: &World) {
    let policies = [
        policy_with(|policy| policy.max_attempts = Some(1)),
        policy_with(|policy| policy.max_attempts = Some(u32::MAX)),
        policy_with(|policy| policy.max_attempts = None),
        Policy::DEFAULT.for_workflow(),
        policy_with(|policy| policy.timeout = Some(Duration::from_millis(1))),
        policy_with(|policy| policy.ttl = Some(Duration::from_secs(86_400 * 365))),
        policy_with(|policy| policy.retention = Duration::ZERO),
        policy_with(|policy| policy.retention = Duration::from_secs(86_400 * 365 * 10)),
        policy_with(|policy| policy.dead_letter = false),
    ];
    for policy in policies {
        let mut new = task("a").build();
        new.policy = policy;
        let id = w.enqueue_new(vec![new]).await.remove(0);
        assert_eq!(w.record(&id).await.policy, policy);
        assert_eq!(w.claim_one().await.policy, policy);
    }
}

async fn the_id_says_queue_priority_and_time(w: &World) {
    let id = w.enqueue(task("a").queue("high").priority(7)).await;
    assert_eq!((id.queue().as_str(), id.priority().level()), ("high", 7));
    let time = Timestamp::from_millis(id.time().try_into().unwrap());
    w.assert_same_step(time, w.record(&id).await.enqueued_at);
}

async fn equal_tasks_have_ids_of_their_own(w: &World) {
    let like = || task("a").retention(Duration::ZERO);
    let mut ids = w.enqueue_many(300, like).await;
    for delivery in w.drain(claim_request(128)).await {
        w.succeed(&delivery).await;
    }
    // Also after the first ones are deleted.
    ids.extend(w.enqueue_many(300, like).await);
    assert_eq!(ids.iter().collect::<HashSet<_>>().len(), 600);
}

async fn answers_stand_in_the_order_of_the_tasks_across_queues(w: &World) {
    let known = w.enqueue(task("known").queue("b").key("k")).await;
    let name = |n: usize| ["a", "b", "c"][n % 3];
    let mut tasks: Vec<_> = (0..30).map(|n| task("a").queue(name(n)).payload(n.to_string()).build()).collect();
    tasks.push(task("known").queue("b").key("k").build());
    tasks.swap(17, 30);
    let mut replies = w.enqueue_all(tasks).await;
    replies.swap(17, 30);
    assert_eq!(replies.pop(), Some(in_progress(&known)));
    for (n, reply) in replies.into_iter().enumerate() {
        let EnqueueOutcome::New(id) = reply else { panic!("{n}: {reply:?}") };
        assert_eq!((id.queue().as_str(), w.record(&id).await.payload), (name(n), n.to_string().into()));
    }
}

async fn no_tasks_get_no_answers(w: &World) {
    assert_eq!(w.enqueue_all(vec![]).await, []);
}

async fn acceptance_is_dated_by_the_stores_clock(w: &World) {
    let first = w.enqueue(task("a")).await;
    w.advance(Duration::from_secs(86_400));
    let second = w.enqueue(task("a")).await;
    let passed = w.record(&second).await.enqueued_at.since(w.record(&first).await.enqueued_at);
    w.assert_passed(passed, Duration::from_secs(86_400));
}

on_all_stores! {
    a_new_task_is_queued_with_all_it_was_given,
    accepting_a_task_is_reported_as_one_queued_event,
    every_policy_survives,
    the_id_says_queue_priority_and_time,
    equal_tasks_have_ids_of_their_own,
    answers_stand_in_the_order_of_the_tasks_across_queues,
    no_tasks_get_no_answers,
    acceptance_is_dated_by_the_stores_clock,
}
