//! Records of finished tasks that are deleted before their retention ends.

use std::time::Duration;

use dtq::store::{
    ActionOutcome, AdvanceRequest, BATCH, KeyConflict, PruneReport, PruneRequest, Report, Settlement, Transition,
};
use dtq::types::{AuditAction, Status, TaskId};
use dtq::{Client, ResultError};
use dtq_tests::{TaskBuilder, World, conflict, existing, failure, on_all_stores, queue, task};

const MINUTE: Duration = Duration::from_secs(60);

/// The approximate size of the record of a [`large`] task.
const SIZE: u64 = 10_000;

pub(crate) fn large() -> TaskBuilder {
    task("a").payload(format!("{:?}", "x".repeat(SIZE as usize)))
}

async fn succeeded(w: &World, task: TaskBuilder) -> TaskId {
    let delivery = w.running(task).await;
    w.succeed(&delivery).await;
    w.advance(Duration::from_secs(1));
    delivery.lease.task_id
}

pub(crate) async fn prune(w: &World, keep: u64) -> PruneReport {
    Client::with_store(w.store()).acting_as("ann").queue("default").prune(keep, "it is full").await.unwrap()
}

async fn are_kept<const N: usize>(w: &World, ids: [&TaskId; N]) -> Vec<bool> {
    let mut kept = Vec::new();
    for id in ids {
        kept.push(w.get(id).await.is_some());
    }
    kept
}

/// A task with the default retention of a key.
fn kept_for_a_day(key: &str) -> TaskBuilder {
    large().key(key).retention(24 * 60 * MINUTE)
}

/// Returns true if a task with a key still has its payload.
async fn is_whole(w: &World, id: &TaskId) -> bool {
    w.record(id).await.payload == large().build().payload
}

async fn records_go_in_the_order_in_which_their_retention_ends(w: &World) {
    let long = succeeded(w, kept_for_a_day("k")).await;
    let short = succeeded(w, large()).await;
    let older = succeeded(w, large()).await;
    let newer = succeeded(w, large()).await;
    assert_eq!(prune(w, 5 * SIZE).await.tasks, 0);

    let pruned = prune(w, 5 * SIZE / 2).await;
    assert_eq!((pruned.tasks, pruned.freed_bytes / SIZE, pruned.kept_bytes / SIZE), (2, 2, 2));
    assert_eq!(are_kept(w, [&short, &older, &newer]).await, [false, false, true]);
    assert!(is_whole(w, &long).await);
    assert_eq!(w.stats().await.succeeded, 4);

    let audit = Client::with_store(w.store()).queue("default").audit(None, 10).await.unwrap();
    let entries: Vec<_> = audit.iter().map(|entry| (entry.action, entry.tasks, entry.actor.name.as_str())).collect();
    assert_eq!(entries, [(AuditAction::Prune, 2, "ann")]);
}

async fn dead_letters_and_unfinished_tasks_stay(w: &World) {
    for status in Status::ALL {
        let name = format!("q-{status}");
        let id = w.create_as(status, task("a").queue(&name)).await.id;
        let pruned = Client::with_store(w.store()).queue(name).prune(0, "").await.unwrap();
        let stays = !status.is_terminal() || status == Status::DeadLettered;
        assert_eq!((w.get(&id).await.is_some(), pruned.freed_bytes == 0), (stays, stays), "{status}");
    }
}

async fn records_of_all_statuses_share_one_order(w: &World) {
    let oldest = w.create_as(Status::Cancelled, large()).await.id;
    w.advance(MINUTE);
    let older = succeeded(w, large()).await;
    let newest = w.create_as(Status::Failed, large()).await.id;
    assert_eq!(prune(w, 5 * SIZE / 2).await.tasks, 1);
    assert_eq!(are_kept(w, [&oldest, &older, &newest]).await, [false, true, true]);
    assert_eq!(prune(w, 3 * SIZE / 2).await.tasks, 1);
    assert_eq!(are_kept(w, [&older, &newest]).await, [false, true]);
}

async fn a_task_with_a_key_loses_only_its_payload_and_still_deduplicates(w: &World) {
    let running = w.running(large().key("k")).await;
    w.settle(&running, Transition::Succeeded { result: Some("7".into()) }).await;
    let keyed = running.lease.task_id;
    let small = succeeded(w, task("a").key("small")).await;
    let unique = succeeded(w, large().unique("u")).await;
    let pruned = prune(w, 0).await;
    assert_eq!((pruned.tasks, pruned.freed_bytes / SIZE, pruned.kept_bytes), (2, 2, 0));
    assert_eq!(prune(w, 0).await, PruneReport::default());

    let record = w.record(&keyed).await;
    assert!(record.payload.starts_with(b"\"pruned:") && record.result == Some("7".into()), "{record:?}");
    assert_eq!(w.record(&small).await.payload, task("a").build().payload);
    assert_eq!(w.enqueue_again(large().key("k")).await, existing(&keyed));
    let other = conflict(&keyed, KeyConflict::OtherArguments);
    assert_eq!(w.enqueue_again(task("a").key("k")).await, other);

    let requeue = Client::with_store(w.store()).requeue([keyed, unique, small]).include_succeeded();
    assert_eq!(requeue.send("").await.unwrap(), [ActionOutcome::Pruned, ActionOutcome::Pruned, ActionOutcome::Done]);
}

async fn a_task_that_succeeded_and_failed_after_a_requeue_stays_a_dead_letter(w: &World) {
    let id = succeeded(w, large()).await;
    Client::with_store(w.store()).requeue([id.clone()]).include_succeeded().send("").await.unwrap();
    w.fail(&w.claim_one().await).await;
    let pruned = prune(w, 0).await;
    assert_eq!((pruned.tasks, pruned.kept_bytes, w.status(&id).await), (0, 0, Status::DeadLettered));
}

async fn requeued_tasks_do_not_count(w: &World) {
    let ids = [w.enqueue(large()).await, w.enqueue(large()).await, w.enqueue(large()).await];
    w.cancel_backlog().await;
    w.client().requeue(ids[1..].to_vec()).send("").await.unwrap();
    let pruned = prune(w, 0).await;
    assert_eq!((pruned.tasks, pruned.freed_bytes / SIZE, pruned.kept_bytes), (1, 1, 0));
}

async fn expired_records_do_not_count(w: &World) {
    let long = succeeded(w, kept_for_a_day("k")).await;
    for _ in 0..3 {
        succeeded(w, large()).await;
    }
    w.advance(61 * MINUTE);
    let pruned = prune(w, 3 * SIZE / 2).await;
    assert_eq!((pruned.tasks, pruned.kept_bytes / SIZE), (0, 1));
    assert_eq!(w.status(&long).await, Status::Succeeded);
}

async fn more_records_than_one_call_deletes_are_pruned(w: &World) {
    let count = 10 * BATCH;
    w.enqueue_many(count, || task("a")).await;
    for _ in 0..count / BATCH {
        let settle = |delivery| Settlement { delivery, transition: Transition::Succeeded { result: None } };
        w.store().settle(w.claim(BATCH).await.into_iter().map(settle).collect()).await.unwrap();
    }
    let pruned = prune(w, 0).await;
    assert_eq!((pruned.tasks, pruned.kept_bytes), (count as u64, 0));
    assert_eq!(w.tasks().status(Status::Succeeded).count().await.unwrap(), 0);
}

async fn new_records_that_expire_sooner_still_go_first(w: &World) {
    let mut long = Vec::new();
    for key in ["a", "b", "c"] {
        long.push(succeeded(w, kept_for_a_day(key)).await);
    }
    assert_eq!(prune(w, 5 * SIZE / 2).await.tasks, 1);
    let short = succeeded(w, large()).await;
    assert_eq!(prune(w, 5 * SIZE / 2).await.tasks, 1);
    assert!(is_whole(w, &long[1]).await && is_whole(w, &long[2]).await && w.get(&short).await.is_none());
}

async fn records_below_the_minimum_age_stay_and_block_no_older_one(w: &World) {
    let old = succeeded(w, kept_for_a_day("k")).await;
    w.advance(10 * MINUTE);
    let new = succeeded(w, large()).await;
    let request = PruneRequest { queue: queue("default"), keep: Some(0), min_age: 5 * MINUTE, actor: None };
    assert_eq!(w.store().prune(request.clone()).await.unwrap().report.kept_bytes / SIZE, 1);
    assert!(!is_whole(w, &old).await && is_whole(w, &new).await);
    w.advance(5 * MINUTE);
    assert_eq!(w.store().prune(request).await.unwrap().report.tasks, 1);
}

/// What a task can store, apart from its payload.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Part {
    Result,
    Log,
    Checkpoint,
    History,
    Failures,
    Metadata,
}

/// Lets a task succeed that has stored about [`SIZE`] bytes in one part.
async fn succeeded_with(w: &World, mut task: TaskBuilder, part: Part) -> TaskId {
    let quarter = "x".repeat(SIZE as usize / 4);
    let json = format!("{:?}", quarter.repeat(4));
    if part == Part::Metadata {
        task = ["a", "b", "c", "d"].into_iter().fold(task, |task, name| task.meta(name, &quarter));
    }
    let mut running = w.running(task).await;
    let lease = running.lease.clone();
    let report = Report { lease, progress: None, lines: vec![], offset: 0, continues_log: false, checkpoint: None };
    match part {
        Part::Log => drop(w.store().report(vec![Report { lines: vec![quarter.into(); 4], ..report }]).await.unwrap()),
        Part::Checkpoint => {
            w.store().report(vec![Report { checkpoint: Some(json.clone().into()), ..report }]).await.unwrap();
        }
        Part::History => {
            let advance = AdvanceRequest {
                awaited_signals: Vec::new(),
                lease: report.lease,
                read: Default::default(),
                writes: 0,
                handled_signals: 0,
                has_unreadable_signals: false,
                unless_cancelled: false,
                closes_after: None,
                milestone: None,
                entry: serde_json::from_str(&json).unwrap(),
                tasks: Vec::new(),
                replace: None,
            };
            assert!(w.store().advance(advance).await.unwrap());
        }
        Part::Failures => {
            for _ in 0..10 {
                w.settle(&running, Transition::Retry { delay: Duration::ZERO, failure: failure(&quarter[..1000]) })
                    .await;
                running = w.claim_one().await;
            }
        }
        Part::Result | Part::Metadata => {}
    }
    w.settle(
        &running,
        Transition::Succeeded { result: Some(if part == Part::Result { json } else { "7".into() }.into()) },
    )
    .await;
    running.lease.task_id
}

async fn everything_that_a_task_stores_counts(w: &World) {
    for part in [Part::Result, Part::Log, Part::Checkpoint, Part::History, Part::Failures, Part::Metadata] {
        let id = succeeded_with(w, task("a"), part).await;
        let pruned = prune(w, SIZE / 2).await;
        assert_eq!((pruned.tasks, pruned.freed_bytes / SIZE, pruned.kept_bytes), (1, 1, 0), "{part:?}");
        assert!(w.get(&id).await.is_none());
    }
}

async fn the_log_of_a_failed_task_counts(w: &World) {
    let running = w.running(task("a").no_dead_letter()).await;
    let (lease, lines) = (running.lease.clone(), vec!["x".repeat(SIZE as usize / 4).into(); 4]);
    let report = Report { lease, progress: None, lines, offset: 0, continues_log: false, checkpoint: None };
    w.store().report(vec![report]).await.unwrap();
    w.fail(&running).await;
    assert_eq!(prune(w, SIZE / 2).await.freed_bytes / SIZE, 1);
}

async fn a_task_with_a_key_keeps_nothing_large(w: &World) {
    for part in [Part::Result, Part::Log, Part::Checkpoint, Part::History] {
        let call = || task("a").key(format!("{part:?}"));
        let id = succeeded_with(w, call(), part).await;
        let pruned = prune(w, SIZE / 2).await;
        assert_eq!((pruned.tasks, pruned.freed_bytes / SIZE, pruned.kept_bytes), (1, 1, 0), "{part:?}");

        let record = w.record(&id).await;
        assert!(record.log.is_empty() && record.checkpoint.is_none(), "{part:?}");
        assert!(w.store().history(&id, &Default::default()).await.unwrap().entries.is_empty());
        assert_eq!(w.enqueue_again(call()).await, existing(&id));
        match w.client().handle::<serde_json::Value>(id).result(MINUTE).await {
            Ok(small) => assert_eq!((small, part == Part::Result), (7.into(), false)),
            Err(error) => {
                assert!(part == Part::Result && matches!(error, ResultError::ResultExpired { .. }), "{error}");
            }
        }
    }
    assert_eq!(w.tasks().status(Status::Succeeded).count().await.unwrap(), 4);
}

async fn a_retention_that_the_user_has_set_is_kept(w: &World) {
    let (own, default) = (succeeded(w, large().retention(MINUTE * 600)).await, succeeded(w, large()).await);
    prune(w, 0).await;
    assert_eq!(are_kept(w, [&own, &default]).await, [true, false]);
}

on_all_stores! {
    a_retention_that_the_user_has_set_is_kept,
    everything_that_a_task_stores_counts,
    the_log_of_a_failed_task_counts,
    a_task_with_a_key_keeps_nothing_large,
    records_go_in_the_order_in_which_their_retention_ends,
    dead_letters_and_unfinished_tasks_stay,
    records_of_all_statuses_share_one_order,
    a_task_with_a_key_loses_only_its_payload_and_still_deduplicates,
    a_task_that_succeeded_and_failed_after_a_requeue_stays_a_dead_letter,
    expired_records_do_not_count,
    requeued_tasks_do_not_count,
    more_records_than_one_call_deletes_are_pruned,
    new_records_that_expire_sooner_still_go_first,
    records_below_the_minimum_age_stay_and_block_no_older_one,
}
