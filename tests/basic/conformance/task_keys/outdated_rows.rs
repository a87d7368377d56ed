//! A row of an outbox never overwrites the arguments of a newer call.

use std::time::Duration;

use dtq::store::{EnqueueOutcome, OutboxRow, RelayOutcome, RowAction};
use dtq::types::{CallOrigin, CallStamp, NewTask, RowPosition, Status, TaskId};
use dtq_tests::{DEFAULT, TaskBuilder, World, on_all_stores, queue, task};

use super::successors::{call, runs, secret};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

fn stamped(call: TaskBuilder, sender: i64, number: i64) -> NewTask {
    dtq_core::build!(NewTask {
        origin: CallOrigin { stamp: Some(CallStamp { sender, number }), row: None, uses_outbox: true },
        ..call.build()
    })
}

/// Relays a row, and returns the task that it has created or found.
async fn relay(w: &World, mut task: NewTask, seq: i64, age: Duration) -> TaskId {
    task.set_age(age);
    task.origin_mut().row = Some(RowPosition { seq, inserted_at: w.now().minus(age) });
    let row = OutboxRow { token: seq.to_string(), order_key: None, action: RowAction::Enqueue(Box::new(task)) };
    match w.store().relay(&queue(DEFAULT), vec![row]).await.unwrap().remove(0) {
        RelayOutcome::Enqueue(EnqueueOutcome::New(id) | EnqueueOutcome::Existing { id, .. }) => id,
        other => panic!("{other:?}"),
    }
}

async fn the_calls_of_one_sender_are_ordered_without_a_clock(w: &World) {
    w.store().enqueue(vec![stamped(call(2), 7, 20)]).await.unwrap();
    let id = relay(w, stamped(call(1), 7, 3), 1, Duration::ZERO).await;
    assert_eq!(w.record(&id).await.payload, "2");
    relay(w, stamped(call(3), 7, 100), 2, HOUR).await;
    runs(w, &id, 3).await;
}

async fn the_calls_of_different_senders_are_ordered_by_time(w: &World) {
    w.store().enqueue(vec![stamped(call(2), 7, 20)]).await.unwrap();
    w.advance(2 * HOUR);
    let id = relay(w, stamped(call(1), 8, 30), 1, 3 * HOUR).await;
    assert_eq!(w.record(&id).await.payload, "2");
    relay(w, stamped(call(3), 9, 10), 2, HOUR).await;
    runs(w, &id, 3).await;
}

async fn a_row_yields_to_another_only_if_time_and_sequence_agree(w: &World) {
    for (seq, age, kept) in [(5, MINUTE, "5"), (4, HOUR, "5"), (6, HOUR, "6"), (1, MINUTE, "1")] {
        let id = relay(w, call(seq).build(), seq.into(), age).await;
        assert_eq!(w.record(&id).await.payload, kept);
    }
}

async fn a_step_back_of_the_clock_outdates_no_row(w: &World) {
    let id = w.enqueue(call(1)).await;
    w.set_back(HOUR);
    relay(w, call(2).build(), 1, MINUTE).await;
    runs(w, &id, 2).await;
}

async fn an_outdated_row_causes_a_run_with_the_newest_arguments(w: &World) {
    let newest = w.running(task("renamed").alias("sync").latest("k").payload("9").group("new").max_crashes(2)).await;
    let successor = relay(w, call(1).group("old").build(), 1, HOUR).await;
    w.succeed(&newest).await;
    w.succeed(&runs(w, &successor, 9).await).await;

    let last = relay(w, call(2).build(), 2, HOUR / 2).await;
    assert_eq!(runs(w, &last, 9).await.policy.max_crashes, 2);
    assert_eq!(w.record(&last).await.group.as_deref(), Some("new"));
}

async fn an_outdated_row_does_not_revive_a_cancelled_call(w: &World) {
    let id = w.enqueue(call(2)).await;
    w.cancel(&id).await;
    assert_eq!(relay(w, call(1).build(), 1, HOUR).await, id);
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn the_latest_call_is_remembered_for_hours_only_with_an_outbox(w: &World) {
    // The first row shows that the task has an outbox. The last one runs because its arguments are the newest.
    for (seq, version, unfinished) in [(1, 1, 1), (2, 1, 0), (3, 2, 1)] {
        let call = |version| call(version).latest(seq.to_string());
        w.succeed(&w.running(call(2)).await).await;
        w.advance(20 * HOUR);
        let id = relay(w, call(version).build(), seq, 21 * HOUR).await;
        assert_eq!(w.stats().await.unfinished(), unfinished, "row {seq}");
        if unfinished > 0 {
            w.succeed(&runs(w, &id, version).await).await;
        }
    }
}

async fn an_outdated_secret_does_not_run(w: &World) {
    w.succeed(&w.running(call(0).payload(secret("BB")).retention(Duration::ZERO)).await).await;
    relay(w, call(0).payload(secret("AA")).build(), 1, HOUR).await;
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn an_expired_row_does_not_supersede_a_newer_dead_letter(w: &World) {
    let newest = w.running(call(2)).await;
    w.fail(&newest).await;
    let expired = relay(w, call(1).ttl(MINUTE).build(), 1, HOUR).await;
    assert_eq!(w.status(&expired).await, Status::Expired);
    w.requeue(&newest.lease.task_id).await;
}

async fn the_latest_call_is_remembered_while_its_task_is_unfinished(w: &World) {
    let first = w.running(call(1)).await;
    let id = w.enqueue(call(3)).await;
    w.succeed(&first).await;
    w.advance(48 * HOUR);
    relay(w, call(2).build(), 1, 49 * HOUR).await;
    runs(w, &id, 3).await;
}

on_all_stores! {
    the_latest_call_is_remembered_while_its_task_is_unfinished,
    the_calls_of_one_sender_are_ordered_without_a_clock,
    the_calls_of_different_senders_are_ordered_by_time,
    a_row_yields_to_another_only_if_time_and_sequence_agree,
    a_step_back_of_the_clock_outdates_no_row,
    an_outdated_row_causes_a_run_with_the_newest_arguments,
    an_outdated_row_does_not_revive_a_cancelled_call,
    the_latest_call_is_remembered_for_hours_only_with_an_outbox,
    an_outdated_secret_does_not_run,
    an_expired_row_does_not_supersede_a_newer_dead_letter,
}
