//! A client's actions on all matching tasks, in bounded steps.

use std::time::Duration;

use dtq::admin::{BulkError, BulkReport, RequeueError};
use dtq::store::{ActionOutcome, AuditQuery, BATCH, RequeueFrom, Settlement, TaskAction, Transition};
use dtq::types::{AuditAction, AuditEntry, ErrorKind, Failure, Status, TaskId};
use dtq::{Client, ClientLimits};
use dtq_tests::{DEFAULT, World, applied, on_all_stores, queue, sized, task, unknown_id};

pub(super) fn client(w: &World) -> Client {
    Client::with_store(w.store()).acting_as("ann")
}

async fn log(w: &World) -> Vec<AuditEntry> {
    w.store().audit(AuditQuery { queue: queue(DEFAULT), before: None, limit: 1000 }).await.expect("audit")
}

/// Makes dead letters of one task, with this message and a number.
pub(super) async fn die(w: &World, count: usize, name: &str, words: &str) -> Vec<TaskId> {
    let ids = w.enqueue_many(count, || task(name)).await;
    let mut number = 0;
    while number < count {
        let held = w.claim(BATCH).await;
        let settlements = held.into_iter().map(|delivery| {
            number += 1;
            let failure = Failure::new(ErrorKind::Error, format!("{words} {number}"));
            Settlement { delivery, transition: Transition::Failed { failure } }
        });
        let settlements = settlements.collect();
        w.store().settle(settlements).await.expect("settle");
    }
    ids
}

async fn an_action_is_audited_by_its_filter_and_what_it_reached(w: &World) {
    die(w, 300, "charge", "timed out after").await;
    let letters = client(w).queue(DEFAULT).dead_letters().task("charge").finished_before(Duration::from_secs(60));
    assert_eq!(letters.discard("too young").await.expect("discard"), BulkReport::default());
    assert!(log(w).await.is_empty(), "what changed nothing is not kept");
    w.advance(Duration::from_secs(61));
    letters.discard("known").await.expect("discard");
    let entries = log(w).await;
    assert_eq!(entries.iter().map(|entry| entry.tasks).sum::<u64>(), 300);
    for entry in &entries {
        assert!(entry.tasks <= BATCH as u64, "a step is bounded");
        assert_eq!(
            (entry.action, entry.target.as_str()),
            (AuditAction::Discard, "status:dead_lettered task:charge finished_before:1m")
        );
        assert_eq!((entry.actor.name.as_str(), entry.actor.reason.as_str()), ("ann", "known"));
    }
}

async fn a_listing_has_a_task_that_starts_meanwhile(w: &World) {
    for round in 0..50 {
        let name = format!("t{round}");
        w.enqueue(task(&name)).await;
        let selection = client(w).queue(DEFAULT).tasks().task(&name);
        let (listed, _) = tokio::join!(selection.list(10), w.claim_one());
        assert_eq!(listed.unwrap().len(), 1);
    }
}

async fn an_action_on_one_task_is_audited_by_its_id(w: &World) {
    let ids = die(w, 3, "t", "x").await;
    let client = client(w);
    assert_eq!(client.requeue([ids[0].clone()]).send("again").await.expect("requeue"), [ActionOutcome::Done]);
    assert_eq!(client.discard(&ids[1], "known").await.expect("discard"), ActionOutcome::Done);
    assert_eq!(client.purge_dead_letter(&ids[2], "old").await.expect("purge"), ActionOutcome::Done);
    assert_eq!(client.requeue([ids[2].clone()]).send("gone").await.expect("requeue"), [ActionOutcome::NotFound]);
    let seen: Vec<_> = log(w).await.into_iter().map(|entry| (entry.action, entry.target, entry.tasks)).collect();
    let entry = |action, id: &TaskId| (action, id.to_string(), 1);
    let expected = [
        entry(AuditAction::PurgeDeadLetters, &ids[2]),
        entry(AuditAction::Discard, &ids[1]),
        entry(AuditAction::Requeue, &ids[0]),
    ];
    assert_eq!(seen, expected);
}

async fn thousands_are_purged_in_bounded_steps(w: &World) {
    let count = sized(2_000, 10_000);
    let ids = die(w, count, "t", "x").await;
    let report = client(w).queue(DEFAULT).dead_letters().purge("a clean sweep").await.expect("purge");
    assert_eq!(applied(&report), (count as u64, 0));
    assert_eq!(w.dead_letters().await, []);
    assert_eq!((w.get(&ids[0]).await, w.get(&ids[count - 1]).await), (None, None));
    let steps = log(w).await;
    assert!(steps.len() >= count.div_ceil(BATCH), "{} steps", steps.len());
}

async fn ids_of_several_queues_are_answered_in_order(w: &World) {
    let mut ids = Vec::new();
    for n in 0..300 {
        let held = w.running(task("t").queue(["a", "b", "c"][n % 3])).await;
        w.fail(&held).await;
        ids.push(held.lease.task_id);
    }
    ids.insert(1, unknown_id("never"));
    ids.push(ids[0].clone());
    let reply = client(w).requeue(ids).send("again").await.expect("requeue");
    assert_eq!((&reply[1], &reply[301]), (&ActionOutcome::NotFound, &ActionOutcome::InvalidStatus(Status::Queued)));
    assert_eq!(reply.iter().filter(|outcome| **outcome == ActionOutcome::Done).count(), 300);
    for name in ["a", "b", "c"] {
        assert_eq!(w.stats_of(name).await.queued, 100);
    }
}

async fn arguments_that_are_not_json_are_refused_before_anything_is_done(w: &World) {
    let ids = die(w, 2, "t", "x").await;
    let client = client(w);
    for wrong in ["", "{", "{} {}", "\u{feff}{}", "{\"a\":\u{1}}", "nul\0"] {
        let reply = client.requeue(ids.clone()).arguments(wrong).send("edited").await;
        assert!(matches!(reply, Err(RequeueError::NotJson(_))), "{wrong:?}: {reply:?}");
    }
    let limit = ClientLimits::default().max_payload;
    let reply = client.requeue(ids.clone()).arguments(format!("\"{}\"", "x".repeat(limit))).send("edited").await;
    assert!(matches!(reply, Err(RequeueError::TooLarge { .. })), "{reply:?}");
    assert_eq!(w.dead_letters().await.len(), 2);
    let exact = "{\"n\": 18446744073709551616.0e1, \"s\": \"\\u0000\u{2028}\"}";
    client.requeue([ids[1].clone()]).arguments(exact).send("edited").await.expect("it is JSON");
    assert_eq!(w.record(&ids[1]).await.payload, exact);
}

async fn a_step_returns_an_outcome_for_each_kind_of_target(w: &World) {
    let dead = die(w, 2, "t", "x").await;
    w.act_on(&dead[1], TaskAction::Discard).await;
    let queued = w.enqueue(task("t")).await;
    let unknown = unknown_id(DEFAULT);
    let targets = [&queued, &dead[0], &unknown, &dead[1]].map(|id| id.clone().into()).to_vec();
    let reply = w.act(targets, TaskAction::requeue(RequeueFrom::DeadLetters)).await;
    assert_eq!(
        reply,
        [
            ActionOutcome::InvalidStatus(Status::Queued),
            ActionOutcome::Done,
            ActionOutcome::NotFound,
            ActionOutcome::Discarded
        ]
    );
    assert_eq!(log(w).await[0].tasks, 1);
}

async fn an_action_on_finished_tasks_needs_their_status(w: &World) {
    let dead = w.create_as(Status::DeadLettered, task("a")).await.id;
    let cancelled = w.create_as(Status::Cancelled, task("a")).await.id;
    for result in [w.tasks().requeue("").await, w.tasks().discard("").await, w.tasks().purge("").await] {
        assert!(matches!(result, Err(BulkError::InvalidStatus { selected: None, .. })), "{result:?}");
    }
    let error = w.tasks().status(Status::DeadLettered).status(Status::Cancelled).purge("").await.unwrap_err();
    assert_eq!(error.to_string(), "purge does not apply to cancelled tasks: select the status dead_lettered");

    assert_eq!(applied(&w.tasks().status(Status::Cancelled).requeue("").await.unwrap()), (1, 0));
    assert_eq!((w.status(&dead).await, w.status(&cancelled).await), (Status::DeadLettered, Status::Queued));
}

async fn an_invalid_queue_name_selects_nothing(w: &World) {
    let id = w.enqueue(task("a")).await;
    for tasks in [client(w).queue("a b").tasks(), client(w).tasks().queue("a b")] {
        assert!(tasks.list(1).await.is_err() && tasks.cancel("").await.is_err());
    }
    assert_eq!(w.status(&id).await, Status::Queued);
}

on_all_stores! {
    an_action_is_audited_by_its_filter_and_what_it_reached,
    a_listing_has_a_task_that_starts_meanwhile,
    an_action_on_one_task_is_audited_by_its_id,
    thousands_are_purged_in_bounded_steps,
    ids_of_several_queues_are_answered_in_order,
    arguments_that_are_not_json_are_refused_before_anything_is_done,
    a_step_returns_an_outcome_for_each_kind_of_target,
    an_action_on_finished_tasks_needs_their_status,
    an_invalid_queue_name_selects_nothing,
}
