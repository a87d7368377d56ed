//! Idempotency keys and unique keys, as a program uses them.

use std::time::Duration;

use dtq::types::{MAX_KEY_LEN, Status, UniqueMode};
use dtq::{Call, EnqueueError, Idempotency, TaskError};
use dtq_tests::{DEFAULT, Probe, TIMEOUT, WorkerFixture, World, claim_request, on_all_stores, task};

#[dtq::task(idempotency_key = "order-{order}", retention = "1m")]
pub(crate) async fn pays_once(#[state] probe: &Probe, order: u64, cents: u64) -> u64 {
    probe.note(order.to_string());
    cents
}

#[dtq::task(name = "pays_back", idempotency_key = "order-{order}")]
async fn refunds_once(order: u64, reason: String) -> String {
    let _ = order;
    format!("refunded: {reason}")
}

#[dtq::task(aliases = ["reminded"])]
async fn reminds() {}

#[dtq::task(unique = "user-{user}")]
async fn syncs(#[state] probe: &Probe, user: u64, version: u64) {
    probe.note(format!("{user} at {version}"));
}

#[dtq::task(unique = "{user}")]
async fn digests(#[state] probe: &Probe, user: u64) {
    probe.note(format!("at {user}"));
    probe.gate().await;
}

async fn a_key_of_the_arguments_makes_one_task(w: &World) {
    let fixture = WorkerFixture::new(w);
    let first = pays_once::enqueue(17, 500).on(&fixture.client).await.unwrap();
    assert!(!first.is_duplicate());
    let again = pays_once::enqueue(17, 500).on(&fixture.client).await.unwrap();
    assert!(again.is_duplicate() && again.id() == first.id());
    let other = pays_once::enqueue(18, 900).on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    assert_eq!(first.result(TIMEOUT).await.unwrap(), 500);
    assert_eq!(other.result(TIMEOUT).await.unwrap(), 900);
    let again = pays_once::enqueue(17, 500).on(&fixture.client).await.unwrap();
    assert_eq!((again.is_duplicate(), again.id()), (true, first.id()));
    assert_eq!(again.result(TIMEOUT).await.unwrap(), 500, "the stored result");
    assert_eq!(fixture.probe.count("17"), 1);
    worker.stop().await;
}

async fn a_task_with_a_key_is_kept_as_long_as_its_key(w: &World) {
    let fixture = WorkerFixture::new(w);
    let held = pays_once::enqueue(17, 500).on(&fixture.client).await.unwrap();
    let policy = held.record().await.unwrap().unwrap().policy;
    assert_eq!(policy.retention, Idempotency::DEFAULT_KEEP, "not the minute of the task's option");
    let longer =
        pays_once::enqueue(18, 500).retention(Idempotency::DEFAULT_KEEP * 3).on(&fixture.client).await.unwrap();
    assert_eq!(longer.record().await.unwrap().unwrap().policy.retention, Idempotency::DEFAULT_KEEP * 3);
    let worker = fixture.worker().await;
    held.result(TIMEOUT).await.unwrap();
    w.advance(Idempotency::DEFAULT_KEEP - Duration::from_secs(60));
    assert!(pays_once::enqueue(17, 500).on(&fixture.client).await.unwrap().is_duplicate());
    w.advance(Duration::from_secs(61));
    assert!(!pays_once::enqueue(17, 500).on(&fixture.client).await.unwrap().is_duplicate());
    worker.stop().await;
}

async fn tasks_are_found_and_cancelled_by_their_keys(w: &World) {
    let fixture = WorkerFixture::new(w);
    let held = pays_once::enqueue(17, 500).idempotency_key("my own").queue("other").on(&fixture.client).await.unwrap();
    assert_eq!(fixture.client.queue("other").find_by_key("my own").await.unwrap(), [held.id().clone()]);
    for (name, key) in [("other", "order-17"), (DEFAULT, "my own"), ("never-seen", "my own")] {
        assert_eq!(fixture.client.queue(name).find_by_key(key).await.unwrap(), []);
        assert!(pays_once::by_key(key).queue(name).on(&fixture.client).await.unwrap().is_none());
    }
    let found = pays_once::by_key("my own").queue("other").on(&fixture.client).await.unwrap().unwrap();
    found.cancel("a mistake").await.unwrap();
    let record = held.record().await.unwrap().unwrap();
    assert_eq!((record.status, record.idempotency_key.as_deref()), (Status::Cancelled, Some("my own")));
    assert_eq!(record.last_failure().unwrap().message, "a mistake");
    let finished = pays_once::by_key("my own").queue("other").on(&fixture.client).await.unwrap().unwrap();
    assert_eq!(finished.id(), held.id());
}

async fn two_tasks_with_the_same_key_text_both_run(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let payment = pays_once::enqueue(17, 500).on(&fixture.client).await.unwrap();
    payment.result(TIMEOUT).await.unwrap();
    assert!(refunds_once::by_key("order-17").on(&fixture.client).await.unwrap().is_none());

    let refund = refunds_once::enqueue(17, "damaged".into()).on(&fixture.client).await.unwrap();
    assert!(!refund.is_duplicate());
    let found = refunds_once::by_key("order-17").on(&fixture.client).await.unwrap().unwrap();
    assert_eq!(found.result(TIMEOUT).await.unwrap(), "refunded: damaged");
    let both = fixture.client.queue(DEFAULT).find_by_key("order-17").await.unwrap();
    assert_eq!(both, [payment.id().clone(), refund.id().clone()]);
    worker.stop().await;
}

async fn a_renamed_function_keeps_its_keys_with_its_stored_name(w: &World) {
    let fixture = WorkerFixture::new(w);
    let old = w.enqueue(task("pays_back").key("order-17").payload(r#"{"order":17,"reason":""}"#)).await;
    assert_eq!(refunds_once::by_key("order-17").on(&fixture.client).await.unwrap().unwrap().id(), &old);
    assert_eq!(refunds_once::enqueue(17, String::new()).on(&fixture.client).await.unwrap().id(), &old);
}

async fn a_call_of_a_task_with_aliases_cannot_have_a_key(w: &World) {
    let client = w.client();
    for (call, expected) in
        [(reminds::enqueue().idempotency_key("k"), "idempotency_key"), (reminds::enqueue().unique("k"), "unique")]
    {
        let error = call.on(&client).await.unwrap_err();
        assert!(matches!(error, EnqueueError::Invalid { option, .. } if option == expected), "{error:?}");
        assert!(error.to_string().contains(r#"`name = "old_name"`"#), "{error}");
    }
    assert_eq!(w.stats().await.unfinished(), 0);

    let before_the_rename = w.enqueue(task("reminded").key("k")).await;
    assert_eq!(reminds::by_key("k").on(&client).await.unwrap().unwrap().id(), &before_the_rename);
}

async fn a_call_that_is_sent_again_names_its_first_task(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut call = pays_once::enqueue(17, 500).on(&fixture.client);
    let first = (&mut call).await.unwrap();
    assert_eq!((&mut call).await.unwrap().id(), first.id());
    let mut call = syncs::enqueue(1, 1).unique("x").unique_mode(UniqueMode::UntilFinished).on(&fixture.client);
    let first = (&mut call).await.unwrap();
    assert_eq!((&mut call).await.unwrap().id(), first.id());
}

async fn many_calls_are_answered_one_by_one(w: &World) {
    let fixture = WorkerFixture::new(w);
    let taken = pays_once::enqueue(2, 500).on(&fixture.client).await.unwrap();
    // Two equal tasks in one call are one task, without an error, even in different batches.
    let calls = || (0..300_u64).map(|n| (3 + n % 100, 500));
    let handles = pays_once::enqueue_many(calls()).on(&fixture.client).await.unwrap();
    for (n, handle) in handles.iter().enumerate() {
        assert_eq!((handle.is_duplicate(), handle.id()), (n >= 100, handles[n % 100].id()), "{n}");
    }
    let calls = || pays_once::enqueue_many([(1, 1), (2, 500), (1, 1)]).on(&fixture.client);
    let answers = calls().enqueue_each().await.unwrap();
    let created: Vec<_> =
        answers.iter().map(|reply| reply.as_ref().map(|handle| !handle.is_duplicate()).ok()).collect();
    assert_eq!(created, [Some(true), Some(false), Some(false)]);
    assert_eq!(answers[1].as_ref().unwrap().id(), taken.id());
    let first = answers[0].as_ref().unwrap();
    assert_eq!(calls().await.unwrap()[0].id(), first.id());
    assert_eq!(w.stats().await.queued, 102);
}

async fn the_newest_arguments_run(w: &World) {
    let fixture = WorkerFixture::new(w);
    let first = syncs::enqueue(1, 1).on(&fixture.client).await.unwrap();
    for version in 2..=5 {
        let again = syncs::enqueue(1, version).on(&fixture.client).await.unwrap();
        assert_eq!((again.id(), again.is_duplicate()), (first.id(), true));
    }
    let worker = fixture.worker().await;
    first.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.notes(), ["1 at 5"]);
    // The key is free after the task ended.
    assert!(!syncs::enqueue(1, 6).on(&fixture.client).await.unwrap().is_duplicate());
    worker.stop().await;
}

async fn a_call_during_a_run_waits_its_turn(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let first = digests::enqueue(7).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("at 7", 1).await;
    let second = digests::enqueue(7).on(&fixture.client).await.unwrap();
    assert!(!second.is_duplicate());
    assert_eq!(w.record(second.id()).await.status, Status::Waiting);
    fixture.probe.open(2);
    first.result(TIMEOUT).await.unwrap();
    second.result(TIMEOUT).await.unwrap();
    worker.stop().await;
}

async fn keys_that_cannot_be_are_refused_before_they_are_sent(w: &World) {
    let fixture = WorkerFixture::new(w);
    let call = || digests::enqueue(7).on(&fixture.client);
    let long = "x".repeat(MAX_KEY_LEN + 1);
    let refused = [
        (call().unique(long.as_str()), "513 bytes long, but the limit is 512"),
        (call().idempotency_key(long.as_str()), "513 bytes long, but the limit is 512"),
        (call().unique(""), "empty"),
        (call().idempotency_key(""), "empty"),
        (call().idempotency_key(Idempotency::new("k").keep(Duration::ZERO)), "longer than zero"),
        (call().unique("k").unique_mode(UniqueMode::Period(Duration::ZERO)), "longer than zero"),
    ];
    for (call, words) in refused {
        let call: Call<digests> = call;
        let error = call.await.unwrap_err();
        assert!(error.to_string().contains(words), "{error}");
    }
    call().unique(&long[1..]).idempotency_key(&long[1..]).await.unwrap();
    assert_eq!(w.drain(claim_request(5)).await.len(), 1);
}

#[dtq::task(unique = "{page}")]
async fn renders(#[state] probe: &Probe, _page: u32, version: u32) -> Result<u32, TaskError> {
    probe.note(format!("render {version}"));
    probe.gate().await;
    if version == 1 { Err(TaskError::permanent("outdated")) } else { Ok(version) }
}

async fn the_caller_of_a_superseded_task_gets_the_result_of_its_successor(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let first = renders::enqueue(7, 1).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("render 1", 1).await;
    renders::enqueue(7, 2).on(&fixture.client).await.unwrap();
    fixture.probe.open(2);
    assert_eq!(first.result(TIMEOUT).await.unwrap(), 2);
    worker.stop().await;
}

async fn a_unique_key_finds_the_waiting_task_and_cancels_both(w: &World) {
    let client = w.client();
    let first = renders::enqueue(7, 1).on(&client).await.unwrap();
    w.claim_one().await;
    let second = renders::enqueue(7, 2).on(&client).await.unwrap();
    assert_eq!(renders::by_arguments(7, 0).on(&client).await.unwrap().unwrap().id(), second.id());
    renders::by_key("7").on(&client).cancel("deleted").await.unwrap();
    assert!(w.record(first.id()).await.cancel_requested);
    assert_eq!(w.status(second.id()).await, Status::Cancelled);
}

on_all_stores! {
    a_call_of_a_task_with_aliases_cannot_have_a_key,
    the_caller_of_a_superseded_task_gets_the_result_of_its_successor,
    a_unique_key_finds_the_waiting_task_and_cancels_both,
    a_key_of_the_arguments_makes_one_task,
    a_task_with_a_key_is_kept_as_long_as_its_key,
    tasks_are_found_and_cancelled_by_their_keys,
    two_tasks_with_the_same_key_text_both_run,
    a_renamed_function_keeps_its_keys_with_its_stored_name,
    a_call_that_is_sent_again_names_its_first_task,
    many_calls_are_answered_one_by_one,
    the_newest_arguments_run,
    a_call_during_a_run_waits_its_turn,
    keys_that_cannot_be_are_refused_before_they_are_sent,
}
