//! The audit log: manual actions with actor, time and reason.

use std::time::Duration;

use dtq::store::{ActionOutcome, ActionRequest, AuditQuery};
use dtq::types::{Actor, AuditAction, AuditEntry, TaskId};
use dtq_tests::{DEFAULT, World, on_all_stores, queue, task, unknown_id};
use futures_util::future::join_all;

async fn log(w: &World, before: Option<String>, limit: usize) -> Vec<AuditEntry> {
    w.store().audit(AuditQuery { queue: queue(DEFAULT), before, limit }).await.expect("audit")
}

async fn cancel(w: &World, id: &TaskId, actor: Actor) -> ActionOutcome {
    ActionRequest::cancel(id, false, actor).send_one(&*w.store()).await.expect("cancel")
}

async fn an_action_is_kept_with_its_actor_and_reason(w: &World) {
    let actor = Actor::new("ann\n\0é", "no longer\nneeded \\ \0");
    let waiting = w.enqueue(task("t")).await;
    cancel(w, &waiting, actor.clone()).await;
    let entries = log(w, None, 10).await;
    let [entry] = &entries[..] else { panic!("{entries:?}") };
    assert_eq!((entry.action, &entry.target, entry.tasks), (AuditAction::Cancel, &waiting.to_string(), 1));
    assert_eq!(entry.actor, actor);
    let finished = w.record(&waiting).await.finished_at.expect("it is cancelled");
    w.assert_same_step(entry.at, finished);
}

async fn what_changed_nothing_is_not_kept(w: &World) {
    let held = w.running(task("t")).await;
    let id = &held.lease.task_id;
    assert_eq!(cancel(w, id, Actor::new("ann", "first")).await, ActionOutcome::Requested);
    assert_eq!(cancel(w, id, Actor::new("bob", "second")).await, ActionOutcome::Requested);
    w.drop_task(&held).await;
    cancel(w, id, Actor::new("eve", "too late")).await;
    cancel(w, &unknown_id(DEFAULT), Actor::new("eve", "unknown")).await;
    let actors: Vec<_> = log(w, None, 10).await.into_iter().map(|entry| entry.actor.name).collect();
    assert_eq!(actors, ["ann"]);
}

async fn the_log_is_read_backwards_page_by_page(w: &World) {
    for number in 0..7 {
        let id = w.enqueue(task("t")).await;
        cancel(w, &id, Actor::new("ann", number.to_string())).await;
    }
    let mut seen = Vec::new();
    let mut before = None;
    loop {
        let page = log(w, before.clone(), 3).await;
        let Some(last) = page.last() else { break };
        before = Some(last.position.clone());
        seen.extend(page.into_iter().map(|entry| entry.actor.reason));
    }
    assert_eq!(seen, ["6", "5", "4", "3", "2", "1", "0"]);
}

async fn each_queue_has_its_own(w: &World) {
    let id = w.enqueue(task("t").queue("other")).await;
    cancel(w, &id, Actor::new("ann", "elsewhere")).await;
    assert!(log(w, None, 10).await.is_empty());
    let query = AuditQuery { queue: queue("other"), before: None, limit: 10 };
    assert_eq!(w.store().audit(query).await.expect("audit").len(), 1);
}

async fn a_position_of_no_log_is_refused(w: &World) {
    let query = AuditQuery { queue: queue(DEFAULT), before: Some("nonsense".into()), limit: 10 };
    let error = w.store().audit(query).await.expect_err("not a position");
    assert!(error.to_string().contains("\"nonsense\" is not a valid cursor"), "{error}");
}

async fn the_log_keeps_the_latest(w: &World) {
    let surplus = 500;
    let ids = w.enqueue_many(AuditEntry::MAX_KEPT + surplus, || task("t").delay(Duration::from_secs(60))).await;
    for some in ids.chunks(500) {
        join_all(some.iter().map(|id| cancel(w, id, Actor::new("ann", "all")))).await;
    }
    let entries = log(w, None, usize::MAX).await;
    assert!((AuditEntry::MAX_KEPT..AuditEntry::MAX_KEPT + surplus).contains(&entries.len()), "{}", entries.len());
    assert!(ids[ids.len() - 500..].contains(&entries[0].target.parse().expect("an id")));
}

on_all_stores! {
    an_action_is_kept_with_its_actor_and_reason,
    what_changed_nothing_is_not_kept,
    the_log_is_read_backwards_page_by_page,
    each_queue_has_its_own,
    a_position_of_no_log_is_refused,
    the_log_keeps_the_latest,
}
