//! Calls from Rust.

use std::time::Duration;

use dtq::outbox::Relay;
use dtq::prelude::*;
use dtq::types::{Record, Status, UniqueMode};
use dtq::{ClientLimits, Idempotency, Worker};
use dtq_tests::{DEFAULT, RecordingPool, TIMEOUT, WorkerFixture, World, on_all_stores};

use crate::fixture::Fixture;
use crate::program::numbered;
use crate::tasks::{charge, echo, hook, index, refresh};

const HOUR: Duration = Duration::from_secs(3600);

fn hello() -> Call<echo> {
    echo::enqueue("hello".into(), 1)
}

async fn a_commit_creates_one_task_and_a_rollback_none(w: &World) {
    let f = Fixture::new(w).await;
    // The first relay records the owner of the outbox, which an open transaction would prevent on SQLite.
    f.commit(charge::enqueue(1)).await;
    f.relay().await;

    let mut rolled_back = f.db.begin().await;
    numbered::enqueue(0, 1).via_outbox(&mut rolled_back).await.unwrap();
    rolled_back.rollback().await.unwrap();
    f.commit(numbered::enqueue(0, 2)).await;

    let mut open = f.db.begin().await;
    numbered::enqueue(0, 3).via_outbox(&mut *open).await.unwrap();
    f.relay_until(f.record::<numbered>()).await;
    assert_eq!(f.numbers().await, [(0, 2)]);

    open.commit().await.unwrap();
    f.relay().await;
    assert_eq!(f.numbers().await, [(0, 2), (0, 3)]);
}

async fn a_worker_is_not_idle_until_the_rows_have_run(w: &World) {
    let f = Fixture::new(w).await;
    let mut app = App::new();
    app.state(f.probe.clone()).state(f.db.pool.clone()).outbox(f.db.pool.clone());
    let config = WorkerFixture::config().outbox_poll(Duration::from_secs(1));
    let worker = Worker::new(f.client.clone(), app, config).unwrap().start().await.unwrap();
    worker.idle().await;

    f.commit(hello()).await;
    worker.idle().await;
    assert_eq!(w.stats().await.succeeded, 1);
    worker.stop().await;
}

async fn many_calls_keep_their_order(w: &World) {
    let f = Fixture::new(w).await;
    let calls: Vec<_> = (0..300).map(|number| (0, number)).collect();
    let mut tx = f.db.begin().await;
    numbered::enqueue_many(calls.clone()).via_outbox(&mut tx).await.unwrap();
    numbered::enqueue_many(calls[..0].to_vec()).via_outbox(&mut tx).await.unwrap();
    tx.commit().await.unwrap();

    f.relay().await;
    assert_eq!(f.numbers().await, calls);
}

async fn a_task_has_the_same_options_as_after_a_plain_enqueue(w: &World) {
    let f = Fixture::new(w).await;
    let client = f.client.with_meta("tenant", "7").with_enqueue_hook(|task, metadata| metadata.insert("hook", task));
    let due = w.now().plus(HOUR);
    let call = |client: &Client| {
        let call = charge::enqueue(17).priority(2).timeout(HOUR).retention(99 * HOUR).dead_letter(false).at(due);
        call.unique("u").unique_mode(UniqueMode::Period(HOUR)).meta("request", "f3a9").on(client)
    };
    let mut tx = f.db.begin().await;
    call(&client).via_outbox(&mut tx).await.unwrap();
    tx.commit().await.unwrap();
    f.relay().await;
    let relayed = charge::by_key("order-17").on(&client).record().await.unwrap().unwrap();

    // A purge releases the keys.
    client.queue("high").tasks().purge_backlog("").await.unwrap();
    let plain = w.record(call(&client).await.unwrap().id()).await;
    assert_ne!(plain.id, relayed.id);
    let options = |record: Record| {
        let Record { status, priority, policy, payload, metadata, due_at, idempotency_key, unique_key, .. } = record;
        (status, priority, policy, payload, metadata, due_at, idempotency_key, unique_key)
    };
    assert_eq!(options(relayed), options(plain));
}

#[dtq::task(queue = "stored", unique = "{page}")]
async fn refresh_later(_page: u32) {}

async fn keys_apply_when_the_row_is_relayed(w: &World) {
    let f = Fixture::new(w).await;
    let debounced = || refresh_later::enqueue(1).unique_mode(UniqueMode::debounce_at_most(HOUR, 2 * HOUR));
    for call in [debounced(), debounced(), refresh_later::enqueue(2), refresh_later::enqueue(2)] {
        f.commit(call).await;
    }
    let idempotent = |number| numbered::enqueue(3, number).idempotency_key(Idempotency::new("i").keep(HOUR));
    let skipped = |number| numbered::enqueue(4, number).unique("s").unique_mode(UniqueMode::UntilFinished);
    for call in [1, 2].into_iter().flat_map(|n| [idempotent(n), skipped(n)]) {
        f.commit(call).await;
    }

    f.relay().await;
    assert_eq!(f.numbers().await, [(3, 1), (4, 1), (3, 2)]);
    assert_eq!(f.records::<numbered>().await[2].status, Status::DeadLettered, "the call with other arguments");
    assert_eq!(f.records::<refresh_later>().await.len(), 2);
    assert_eq!((w.stats_of("stored").await.delayed, f.db.errors().await), (1, vec![]));
}

async fn a_merging_call_waits_for_the_running_owner_of_its_key(w: &World) {
    let f = Fixture::new(w).await;
    let worker = f.worker().await;
    f.commit(refresh::enqueue(1)).await;
    f.probe.wait_for("page 1", 1).await;

    f.commit(refresh::enqueue(1)).await;
    f.db.relayed().await;
    assert_eq!((w.stats().await.waiting, f.db.errors().await), (1, vec![]));
    f.probe.open(2);
    f.probe.wait_for("page 1", 2).await;
    worker.stop().await;
}

async fn a_payload_arrives_unchanged(w: &World) {
    let f = Fixture::new(w).await;
    let text = "\0 \\u0000 \" ' \n é \u{1f980}".to_owned();
    f.commit(echo::enqueue(text.clone(), u64::MAX)).await;
    f.db.insert_row(DEFAULT, "echo", r#"{ "number": 18446744073709551615, "text": "\u0000" }"#, "{}").await;

    f.relay().await;
    let records = f.records::<echo>().await;
    let plain = w.record(echo::enqueue(text, u64::MAX).on(&f.client).await.unwrap().id()).await;
    assert_eq!(records[0].payload, plain.payload);
    assert_eq!(records[1].payload, r#"{ "number": 18446744073709551615, "text": "\u0000" }"#);
}

async fn the_delay_and_the_time_to_live_count_from_the_insert(w: &World) {
    let f = Fixture::new(w).await;
    for call in [hello().delay(3 * HOUR), hello().delay(HOUR), hello().ttl(HOUR), hello().ttl(3 * HOUR)] {
        f.commit(call).await;
    }
    f.db.age_rows(2 * HOUR).await;
    f.relay().await;

    assert_eq!(w.claim(9).await.len(), 2);
    let records = f.records::<echo>().await;
    let statuses: Vec<_> = records.iter().map(|record| record.status).collect();
    assert_eq!(statuses, [Status::Delayed, Status::Running, Status::Expired, Status::Running]);
    let left = records[0].due_at.unwrap().since(records[0].enqueued_at);
    assert!(left <= HOUR && left > HOUR - 3 * TIMEOUT, "{left:?}");
    assert_eq!(records[2].policy.ttl, Some(HOUR));
}

async fn a_relay_accepts_the_delay_that_the_producer_has_accepted(w: &World) {
    let f = Fixture::new(w).await;
    let delay = 1000 * 24 * HOUR;
    let producer = f.client.clone().with_limits(ClientLimits::new().max_delay(delay));
    let mut tx = f.db.begin().await;
    hello().delay(delay).on(&producer).via_outbox(&mut tx).await.unwrap();
    tx.commit().await.unwrap();
    f.relay().await;
    assert_eq!(w.stats().await.delayed, 1);
}

async fn a_row_with_an_unknown_policy_field_waits_for_a_newer_relay(w: &World) {
    let f = Fixture::new(w).await;
    f.commit(hello()).await;
    f.db.execute(r#"UPDATE dtq_outbox SET options = replace(options, '"policy":{', '"policy":{"new":1,')"#).await;
    f.relay().await;
    assert!(f.db.errors().await[0].contains("unknown field `new`"));
}

async fn large_rows_are_read_in_small_batches(w: &World) {
    let f = Fixture::new(w).await;
    for number in 0..7 {
        f.commit(echo::enqueue("x".repeat(900_000), number)).await;
    }
    let pool = RecordingPool::new(&f.db);
    Relay::new(pool.clone(), f.client.clone()).run_until(f.db.relayed()).await;
    assert_eq!((pool.reads()[0].rows, w.stats().await.queued), (5, 7));
}

async fn tasks_have_their_secrets_metadata_and_failure_handler(w: &World) {
    let f = Fixture::new(w).await;
    for token in ["first", "gone", "third"] {
        f.commit(hook::enqueue(7, Secret::new(token.into())).meta("request", "f3a9")).await;
    }
    for payload in f.db.texts("SELECT payload FROM dtq_outbox").await {
        assert!(payload.starts_with(r#"{"customer":7,"token":{"$secret":"test:"#), "{payload}");
    }

    let worker = f.worker().await;
    for note in ["7 first f3a9", "7 gone f3a9", "7 third f3a9", "failed 7"] {
        f.probe.wait_for(note, 1).await;
    }
    worker.stop().await;
}

async fn calls_of_a_batch_function_form_a_batch(w: &World) {
    let f = Fixture::new(w).await;
    for page in 1..=3 {
        f.commit(index::enqueue(page)).await;
    }
    let worker = f.worker().await;
    f.probe.wait_for("[1, 2, 3]", 1).await;
    worker.stop().await;
}

async fn an_invalid_call_inserts_nothing_and_leaves_the_transaction_usable(w: &World) {
    let f = Fixture::new(w).await;
    let strict = f.client.with_limits(ClientLimits::default().max_payload(10));
    let mut tx = f.db.begin().await;
    let errors = [
        (hello().on(&strict).via_outbox(&mut tx).await, "exceed the limit of 10 bytes"),
        (hello().meta("a b", "").via_outbox(&mut tx).await, "meta is invalid"),
        (hello().delay(1000 * 24 * HOUR).via_outbox(&mut tx).await, "longer than the limit of 366d"),
    ];
    for (result, words) in errors {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }

    hello().via_outbox(&mut tx).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(f.db.rows().await, 1);
}

async fn a_missing_table_is_an_error_with_a_remedy_and_the_error_of_the_driver(w: &World) {
    let f = Fixture::new(w).await;
    f.db.execute("DROP TABLE dtq_outbox").await;
    let error = hello().via_outbox(&mut f.db.begin().await).await.unwrap_err();
    assert!(matches!(&error, EnqueueError::Database(error) if error.driver_error().is::<sqlx::Error>()), "{error:?}");
    assert!(error.to_string().contains("create the tables that the `store outbox-schema` command prints"), "{error}");
    let message = format!("{:#}", anyhow::Error::from(error));
    assert_eq!(message.matches("dtq_outbox").count(), 1, "{message}");
}

on_all_stores! {
    a_commit_creates_one_task_and_a_rollback_none,
    a_worker_is_not_idle_until_the_rows_have_run,
    many_calls_keep_their_order,
    a_task_has_the_same_options_as_after_a_plain_enqueue,
    keys_apply_when_the_row_is_relayed,
    a_merging_call_waits_for_the_running_owner_of_its_key,
    a_payload_arrives_unchanged,
    the_delay_and_the_time_to_live_count_from_the_insert,
    tasks_have_their_secrets_metadata_and_failure_handler,
    a_relay_accepts_the_delay_that_the_producer_has_accepted,
    a_row_with_an_unknown_policy_field_waits_for_a_newer_relay,
    large_rows_are_read_in_small_batches,
    calls_of_a_batch_function_form_a_batch,
    an_invalid_call_inserts_nothing_and_leaves_the_transaction_usable,
    a_missing_table_is_an_error_with_a_remedy_and_the_error_of_the_driver,
}
