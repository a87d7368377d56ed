//! The rows of an outbox are applied once, and relays report their status.

use std::time::Duration;

use dtq::store::{
    EnqueueOutcome, Heartbeat, Member, OutboxRow, RECEIPT_RETENTION, RELEASED_RECEIPT_RETENTION, RelayOutcome,
};
use dtq::types::limits::LimitChanges;
use dtq::types::outbox::RelayInfo;
use dtq::types::{NewTask, Status, TaskId, UniqueMode};
use dtq_tests::{DEFAULT, TaskBuilder, World, on_all_stores, queue, task, with};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);
fn task_row(token: &str, task: TaskBuilder) -> OutboxRow {
    OutboxRow { token: token.into(), task: Some(task.build()) }
}

/// Returns a row of this age, whose task may live for a day.
fn aged(token: &str, task: TaskBuilder, age: Duration) -> OutboxRow {
    let task = dtq_core::build!(NewTask { age, ..task.ttl(DAY).build() });
    OutboxRow { token: token.into(), task: Some(task) }
}

async fn relay_all(w: &World, rows: Vec<OutboxRow>) -> Vec<RelayOutcome> {
    w.store().relay(&queue(DEFAULT), rows).await.unwrap()
}

async fn relay(w: &World, row: &OutboxRow) -> RelayOutcome {
    relay_all(w, vec![row.clone()]).await.remove(0)
}

#[track_caller]
fn created(outcome: &RelayOutcome) -> TaskId {
    match outcome {
        RelayOutcome::Enqueue(EnqueueOutcome::New(id)) => id.clone(),
        other => panic!("no task was created: {other:?}"),
    }
}

#[track_caller]
fn age(outcome: RelayOutcome) -> Duration {
    match outcome {
        RelayOutcome::Repeated { age } => age,
        other => panic!("the row has no receipt: {other:?}"),
    }
}

async fn a_repeated_row_has_no_effect_after_its_task_and_its_keys_are_gone(w: &World) {
    let plain = || task("a").retention(Duration::ZERO);
    let unique = |key: &str, until| plain().unique_as(key, until);
    let tasks = [
        plain(),
        plain().key("k"),
        unique("1", UniqueMode::Latest),
        unique("2", UniqueMode::UntilFinished),
        unique("3", UniqueMode::Period(MINUTE)),
    ];
    let rows: Vec<_> = tasks.into_iter().enumerate().map(|(n, task)| task_row(&n.to_string(), task)).collect();
    let ids: Vec<_> = relay_all(w, rows.clone()).await.iter().map(created).collect();
    assert_eq!(w.store().queues().await.unwrap(), [queue(DEFAULT)]);

    let deliveries = w.claim(9).await;
    assert!(deliveries.iter().map(|delivery| &delivery.lease.task_id).eq(&ids));
    for delivery in &deliveries {
        w.succeed(delivery).await;
    }
    w.advance(40 * DAY);

    for outcome in relay_all(w, rows).await {
        w.assert_passed(age(outcome), 40 * DAY);
    }
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn a_repeated_row_does_not_change_the_owner_of_its_key_again(w: &World) {
    let debounce = UniqueMode::debounce_at_most(MINUTE, DAY);
    for (key, rule) in [("1", UniqueMode::Latest), ("2", debounce)] {
        let row = |n: u32| {
            let task = task("a").payload(format!(r#"{{"n":{n}}}"#)).delay(n * MINUTE).unique_as(key, rule);
            task_row(&format!("{key}-{n}"), task)
        };
        let id = created(&relay_all(w, vec![row(1), row(2), row(3)]).await[0]);
        let before = w.record(&id).await;

        age(relay(w, &row(2)).await);
        let after = w.record(&id).await;
        assert_eq!((after.payload, after.due_at), (before.payload, before.due_at), "{rule:?}");
    }
}

async fn a_row_that_another_task_absorbed_stays_absorbed(w: &World) {
    let running = w.running(task("a").key("k").unique("u").retention(Duration::ZERO)).await;
    let rows = vec![task_row("1", task("a").key("k")), task_row("2", task("a").unique("u"))];
    let outcomes = relay_all(w, rows.clone()).await;
    assert!(matches!(
        outcomes[..],
        [
            RelayOutcome::Enqueue(EnqueueOutcome::Existing { in_progress: true, .. }),
            RelayOutcome::Enqueue(EnqueueOutcome::Existing { .. })
        ]
    ));

    w.succeed(&running).await;
    relay_all(w, rows).await.into_iter().map(age).for_each(drop);
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn a_row_without_a_task_is_only_checked_for_its_receipt(w: &World) {
    let unknown = OutboxRow { token: "1".into(), task: None };
    assert_eq!(relay(w, &unknown).await, RelayOutcome::NotApplied);
    assert_eq!(w.store().queues().await.unwrap(), []);

    let outcomes = relay_all(w, vec![unknown.clone(), task_row("1", task("a")), unknown]).await;
    assert_eq!(outcomes[0], RelayOutcome::NotApplied);
    created(&outcomes[1]);
    age(outcomes[2].clone());
}

async fn the_time_in_the_outbox_counts_towards_the_time_to_live_which_a_requeue_lifts(w: &World) {
    let replaces = || task("a").latest("u");
    let merged = w.enqueue(replaces().ttl(MINUTE / 2)).await;
    let nearly = DAY - MINUTE;
    let rows =
        vec![aged("1", task("a"), nearly), aged("2", task("a").delay(DAY / 2), nearly), aged("3", replaces(), nearly)];
    let outcomes = relay_all(w, rows).await;

    w.advance(MINUTE);
    assert!(w.claim(9).await.is_empty());
    for id in [created(&outcomes[0]), created(&outcomes[1]), merged] {
        assert_eq!(w.status(&id).await, Status::Expired);
        w.requeue(&id).await;
    }
    w.advance(2 * DAY);
    let claimed = w.claim(9).await;
    assert_eq!(Vec::from_iter(claimed.iter().map(|delivery| delivery.expires_at)), [None; 3]);
}

async fn a_row_that_has_expired_costs_no_other_call_its_run(w: &World) {
    let call = |key| task("a").latest(key);
    let earlier = w.enqueue(call("1")).await;
    let expired = |token, key| aged(token, call(key), 2 * DAY);
    let rows = vec![expired("1", "1"), expired("2", "2"), aged("3", call("2"), MINUTE), expired("4", "3")];
    let outcomes = relay_all(w, rows).await;

    let claimed = w.claim(9).await;
    assert_eq!(claimed.len(), 2);
    assert_eq!(claimed[0].lease.task_id, earlier);
    assert_eq!(w.record(&claimed[1].lease.task_id).await.unique_key.as_deref(), Some("2"));
    assert_eq!(w.status(&created(&outcomes[3])).await, Status::Expired);
}

async fn a_store_keeps_its_first_id(w: &World) {
    let identity = async |proposed| w.store().identity(proposed).await.unwrap();
    let initial = identity(None).await;
    assert_eq!(initial.is_some(), w.is_postgres());
    assert_eq!(identity(None).await, initial);

    let id = initial.or(Some("first".into()));
    for proposed in [Some("first"), Some("second"), None] {
        assert_eq!(identity(proposed).await, id);
    }
}

async fn the_depth_limit_does_not_apply(w: &World) {
    w.set_limits(LimitChanges::new().depth(1)).await;
    relay_all(w, vec![task_row("1", task("a")), task_row("2", task("a"))]).await;
    assert_eq!(w.stats().await.queued, 2);
}

async fn large_rows_keep_their_order(w: &World) {
    let payload = format!(r#"{{"text":"{}"}}"#, "x".repeat(300_000));
    let rows = (0..5).map(|n| task_row(&n.to_string(), task("a").payload(payload.clone()))).collect();
    let ids: Vec<_> = relay_all(w, rows).await.iter().map(created).collect();
    let claimed = w.drain(dtq_tests::claim_request(9)).await;
    assert!(ids.len() == 5 && claimed.iter().map(|delivery| &delivery.lease.task_id).eq(&ids));
}

async fn a_receipt_expires_soon_after_its_release_and_otherwise_late(w: &World) {
    let [released, kept] = ["1", "2"].map(|token| task_row(token, task("a")));
    relay_all(w, vec![released.clone(), kept.clone()]).await;
    w.store().release_receipts(&queue(DEFAULT), vec!["1".into(), "unknown".into()]).await.unwrap();

    w.advance(RELEASED_RECEIPT_RETENTION - MINUTE);
    age(relay(w, &released).await);
    w.advance(2 * MINUTE);
    created(&relay(w, &released).await);

    w.advance(RECEIPT_RETENTION - DAY);
    age(relay(w, &kept).await);
    w.advance(DAY);
    created(&relay(w, &kept).await);
}

async fn a_receipt_ages_again_after_the_clock_was_set_back(w: &World) {
    let row = task_row("1", task("a"));
    relay(w, &row).await;
    w.set_back(DAY);
    assert_eq!(age(relay(w, &row).await), Duration::ZERO);
    w.advance(MINUTE);
    w.assert_passed(age(relay(w, &row).await), MINUTE);
}

async fn a_report_lasts_until_it_expires_or_is_removed(w: &World) {
    let info = |id: &str| with!(RelayInfo::default(), id = id.into(), slow_read = Some(MINUTE));
    let store = w.store();
    for id in ["c", "b", "a", "b"] {
        store.heartbeat(Heartbeat::new(Member::Relay(info(id)), RelayInfo::TTL)).await.unwrap();
    }
    store.deregister("c").await.unwrap();
    assert_eq!(store.fleet().await.unwrap().relays, [info("a"), info("b")]);

    w.advance(RelayInfo::TTL);
    assert_eq!(store.fleet().await.unwrap().relays, []);
    store.heartbeat(Heartbeat::new(Member::Relay(info("a")), RelayInfo::TTL)).await.unwrap();
    w.set_back(DAY);
    assert_eq!(store.fleet().await.unwrap().relays, []);
}

async fn a_row_can_have_every_kind_of_task(w: &World) {
    let kinds = [
        task("a"),
        task("a").group("g"),
        task("a").group("g").ttl(DAY),
        task("a").group("g").delay(MINUTE),
        task("a").key("k"),
        task("a").latest("k"),
        task("c").workflow(),
    ];
    for (n, kind) in kinds.into_iter().enumerate() {
        let id = created(&relay(w, &task_row(&n.to_string(), kind)).await);
        w.advance(MINUTE);
        let delivery = w.claim_one().await;
        assert_eq!(delivery.lease.task_id, id);
        w.succeed(&delivery).await;
    }
}

async fn a_row_whose_key_has_other_arguments_becomes_a_dead_letter(w: &World) {
    w.succeed(&w.running(task("a").key("k").payload("[500]")).await).await;
    relay(w, &task_row("1", task("a").key("k").payload("[900]"))).await;
    let [letter] = &w.dead_letters().await[..] else { panic!("the call is lost") };
    w.requeue(&letter.id).await;
    assert_eq!(w.claim_one().await.payload, "[900]");
}

on_all_stores! {
    a_row_whose_key_has_other_arguments_becomes_a_dead_letter,
    a_row_can_have_every_kind_of_task,
    a_repeated_row_has_no_effect_after_its_task_and_its_keys_are_gone,
    a_repeated_row_does_not_change_the_owner_of_its_key_again,
    a_row_that_another_task_absorbed_stays_absorbed,
    a_row_without_a_task_is_only_checked_for_its_receipt,
    the_time_in_the_outbox_counts_towards_the_time_to_live_which_a_requeue_lifts,
    a_row_that_has_expired_costs_no_other_call_its_run,
    a_store_keeps_its_first_id,
    the_depth_limit_does_not_apply,
    large_rows_keep_their_order,
    a_receipt_expires_soon_after_its_release_and_otherwise_late,
    a_receipt_ages_again_after_the_clock_was_set_back,
    a_report_lasts_until_it_expires_or_is_removed,
}
