//! The rows of an outbox are applied once, and relays report their status.

use std::time::Duration;

use dtq::store::{
    ActionOutcome, EnqueueOutcome, Heartbeat, HistoryCursor, MAX_UNREAD_SIGNALS, Member, OutboxRow, RECEIPT_RETENTION,
    RELEASED_RECEIPT_RETENTION, Refusal, RelayOutcome, RowAction, SignalOutcome, Transition, WorkflowRef,
};
use dtq::types::limits::LimitChanges;
use dtq::types::outbox::RelayInfo;
use dtq::types::{NewTask, OnDeadLetter, Status, TaskId, UniqueMode};
use dtq_tests::{DEFAULT, TaskBuilder, World, on_all_stores, queue, task, unknown_id, with};
use serde_json::value::RawValue;

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);
const STORED: RelayOutcome = RelayOutcome::Signal(SignalOutcome::Stored);

fn task_row(token: &str, task: TaskBuilder) -> OutboxRow {
    OutboxRow { token: token.into(), order_key: None, action: RowAction::Enqueue(Box::new(task.build())) }
}

/// Returns a row of this age, whose task may live for a day.
fn aged(token: &str, task: TaskBuilder, age: Duration) -> OutboxRow {
    let task = dtq_core::build!(NewTask { age, ..task.ttl(DAY).build() });
    OutboxRow { token: token.into(), order_key: None, action: RowAction::Enqueue(Box::new(task)) }
}

fn signal_row(token: &str, workflow: WorkflowRef) -> OutboxRow {
    let value = RawValue::from_string("7".into()).unwrap();
    OutboxRow {
        token: token.into(),
        order_key: None,
        action: RowAction::Signal { workflow, name: "approved".into(), value, age: Duration::ZERO },
    }
}

fn by_key(key: &str) -> WorkflowRef {
    WorkflowRef::Key { names: vec!["renamed".into(), "order".into()], key: key.into() }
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

async fn signals(w: &World, workflow: &TaskId) -> u64 {
    w.store().history(workflow, &HistoryCursor::default()).await.unwrap().signals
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
            RelayOutcome::Enqueue(EnqueueOutcome::Refused(Refusal::InProgress { .. })),
            RelayOutcome::Enqueue(EnqueueOutcome::Existing { .. })
        ]
    ));

    w.succeed(&running).await;
    relay_all(w, rows).await.into_iter().map(age).for_each(drop);
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn a_refused_row_has_no_receipt(w: &World) {
    let rows = vec![signal_row("1", by_key("17")), signal_row("2", WorkflowRef::Id(unknown_id(DEFAULT)))];
    let not_found = RelayOutcome::Signal(SignalOutcome::NotFound);
    assert_eq!(relay_all(w, rows.clone()).await, [not_found.clone(), not_found.clone()]);
    w.enqueue(task("order").key("17")).await;
    assert_eq!(relay_all(w, rows).await, [STORED, not_found]);
}

async fn an_unknown_row_is_only_checked_for_its_receipt(w: &World) {
    let unknown = OutboxRow { token: "1".into(), order_key: None, action: RowAction::Unknown };
    let outcomes = relay_all(w, vec![unknown.clone(), task_row("1", task("a")), unknown]).await;
    assert_eq!(outcomes[0], RelayOutcome::NotApplied);
    created(&outcomes[1]);
    age(outcomes[2].clone());
}

async fn a_signal_creates_no_queue(w: &World) {
    assert_eq!(relay(w, &signal_row("1", by_key("17"))).await, RelayOutcome::Signal(SignalOutcome::NotFound));
    assert_eq!(w.store().queues().await.unwrap(), []);
}

async fn one_call_starts_a_workflow_and_signals_it_once(w: &World) {
    for (key, delay) in [("17", Duration::ZERO), ("18", DAY)] {
        let rows =
            vec![task_row(key, task("order").key(key).delay(delay)), signal_row(&format!("signal {key}"), by_key(key))];
        let outcomes = relay_all(w, rows.clone()).await;
        let id = created(&outcomes[0]);
        assert_eq!(outcomes[1], STORED);

        relay_all(w, rows).await.into_iter().map(age).for_each(drop);
        assert_eq!(signals(w, &id).await, 1);
        assert_eq!(relay(w, &signal_row(&format!("by id {key}"), WorkflowRef::Id(id.clone()))).await, STORED);
        assert_eq!(signals(w, &id).await, 2);
    }
}

async fn a_signal_to_an_ended_workflow_does_not_reach_it_after_a_requeue(w: &World) {
    let id = w.enqueue(task("order").key("17")).await;
    w.cancel(&id).await;
    let row = signal_row("1", by_key("17"));
    assert_eq!(relay(w, &row).await, RelayOutcome::Signal(SignalOutcome::Finished(Status::Cancelled)));

    w.requeue(&id).await;
    age(relay(w, &row).await);
    assert_eq!(signals(w, &id).await, 0);
}

async fn a_signal_beyond_the_limit_has_no_receipt(w: &World) {
    w.enqueue(task("order").key("17")).await;
    let rows: Vec<_> = (0..MAX_UNREAD_SIGNALS).map(|n| signal_row(&n.to_string(), by_key("17"))).collect();
    for rows in rows.chunks(100) {
        relay_all(w, rows.to_vec()).await;
    }
    for _ in 0..2 {
        assert_eq!(relay(w, &signal_row("more", by_key("17"))).await, RelayOutcome::Signal(SignalOutcome::TooMany));
    }
}

async fn the_time_in_the_outbox_counts_towards_the_time_to_live_until_a_requeue(w: &World) {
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
    w.advance(DAY - MINUTE);
    assert_eq!(w.claim(9).await.len(), 3);
}

async fn an_expired_row_needs_its_unique_key_only_when_it_is_requeued(w: &World) {
    let debounce = UniqueMode::debounce_at_most(MINUTE, MINUTE);
    for mode in [UniqueMode::Latest, debounce, UniqueMode::UntilFinished, UniqueMode::Period(2 * MINUTE)] {
        let key = format!("{mode:?}");
        let call = || task("a").group("g").unique_as(&key, mode);
        let owner = w.enqueue(call()).await;
        let expired = created(&relay(w, &aged(&key, call(), DAY)).await);
        assert_eq!(w.status(&expired).await, Status::Expired);
        assert_eq!(w.try_requeue(&expired).await, ActionOutcome::KeyConflict(owner.clone()), "{key}");

        w.advance(3 * MINUTE);
        run_only_task(w, &owner).await;
        w.requeue(&expired).await;
        let absorbed = relay(w, &task_row(&format!("later {key}"), call())).await;
        assert!(
            matches!(absorbed, RelayOutcome::Enqueue(EnqueueOutcome::Existing { id, .. }) if id == expired),
            "{key}"
        );
        w.advance(MINUTE);
        run_only_task(w, &expired).await;
    }
}

async fn run_only_task(w: &World, id: &TaskId) {
    let claimed = w.claim(9).await;
    assert_eq!(Vec::from_iter(claimed.iter().map(|delivery| &delivery.lease.task_id)), [id]);
    w.settle(&claimed[0], Transition::Succeeded { result: None }).await;
}

async fn an_expired_row_is_superseded_by_a_later_one(w: &World) {
    let row = |token, key: &str| aged(token, task("a").latest("u").key(key), DAY);
    let outcomes = relay_all(w, vec![row("1", "first"), row("2", "last"), row("3", "first")]).await;
    let (first, last) = (created(&outcomes[0]), created(&outcomes[1]));
    assert!(matches!(&outcomes[2], RelayOutcome::Enqueue(EnqueueOutcome::Existing { id, .. }) if *id == first));

    assert_eq!(w.try_requeue(&first).await, ActionOutcome::Superseded { by: last.clone(), discarded: false });
    w.requeue(&last).await;
    run_only_task(w, &last).await;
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
        task("b").ordered("g", OnDeadLetter::Hold),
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

async fn a_signal_finds_the_running_workflow_by_its_unique_key(w: &World) {
    for (key, mode) in [("1", UniqueMode::Latest), ("2", UniqueMode::UntilFinished)] {
        let call = || task("order").unique_as(key, mode);
        let running = w.running(call()).await.lease.task_id;
        w.enqueue_all(vec![call().build()]).await;
        assert_eq!(relay(w, &signal_row(key, by_key(key))).await, STORED);
        assert_eq!(w.store().history(&running, &HistoryCursor::default()).await.unwrap().signals, 1);
    }
}

on_all_stores! {
    a_signal_finds_the_running_workflow_by_its_unique_key,
    a_row_can_have_every_kind_of_task,
    a_repeated_row_has_no_effect_after_its_task_and_its_keys_are_gone,
    a_repeated_row_does_not_change_the_owner_of_its_key_again,
    a_row_that_another_task_absorbed_stays_absorbed,
    a_refused_row_has_no_receipt,
    an_unknown_row_is_only_checked_for_its_receipt,
    a_signal_creates_no_queue,
    one_call_starts_a_workflow_and_signals_it_once,
    a_signal_to_an_ended_workflow_does_not_reach_it_after_a_requeue,
    a_signal_beyond_the_limit_has_no_receipt,
    the_time_in_the_outbox_counts_towards_the_time_to_live_until_a_requeue,
    an_expired_row_needs_its_unique_key_only_when_it_is_requeued,
    an_expired_row_is_superseded_by_a_later_one,
    the_depth_limit_does_not_apply,
    large_rows_keep_their_order,
    a_receipt_expires_soon_after_its_release_and_otherwise_late,
    a_receipt_ages_again_after_the_clock_was_set_back,
    a_report_lasts_until_it_expires_or_is_removed,
}
