//! Transactions in the store's own database need no tables, relay or pool from the application.

use std::panic::AssertUnwindSafe;

use dtq::outbox::first_time;
use dtq::{App, Worker, WorkerConfig};
use dtq_tests::{ProgramFixture, TIMEOUT, World, connect_pool, eventually};
use futures_util::FutureExt;

use super::{assert_has, own_server, url_of};

#[dtq::task(name = "quick")]
async fn declared_quick(n: u64) -> u64;

async fn result_of(fixture: &ProgramFixture, key: &str) -> u64 {
    let id = eventually(key, async || fixture.client.queue("default").find_by_key(key).await.unwrap().pop()).await;
    fixture.client.handle(id).result(TIMEOUT).await.unwrap()
}

#[tokio::test]
async fn a_commit_enqueues_and_an_open_transaction_blocks_nothing() {
    let w = World::postgres().await;
    let schema = w.schema().unwrap();
    let (fixture, pool) = (ProgramFixture::at(schema.url()), connect_pool(&schema.url_at(schema.port())));
    let _worker = fixture.worker(&[]).await;
    let begin = async |n: u64, key: &str| {
        let mut transaction = pool.begin().await.unwrap();
        declared_quick::enqueue(n)
            .idempotency_key(key)
            .on(&fixture.client)
            .in_transaction(&mut transaction)
            .await
            .unwrap();
        transaction
    };

    let long = begin(1, "long").await;
    begin(2, "short").await.rollback().await.unwrap();
    begin(3, "short").await.commit().await.unwrap();
    w.tables().execute(r#"INSERT INTO dtq_outbox (queue, task, payload, options) VALUES ('default', 'quick', '{"n":4}', '{"idempotency_key":"sql"}')"#);
    assert_eq!([result_of(&fixture, "short").await, result_of(&fixture, "sql").await], [3, 4]);
    long.commit().await.unwrap();
    assert_eq!(result_of(&fixture, "long").await, 1);
    eventually("the rows are deleted", async || {
        (w.tables().numbers("SELECT count(*) FROM dtq_outbox") == [0]).then_some(())
    })
    .await;

    for is_first in [true, false] {
        let mut transaction = pool.begin().await.unwrap();
        let recorded = async { first_time(&mut transaction, dtq::outbox::InboxKey::shared("k"), TIMEOUT * 100).await };
        assert_eq!(fixture.client.scope(recorded).await.unwrap(), is_first);
        transaction.commit().await.unwrap();
    }
}

#[tokio::test]
async fn missing_tables_and_another_database_get_a_remedy() {
    let (server, admin) = own_server(&[]);
    admin.run("CREATE DATABASE postgres2");
    let fixture = ProgramFixture::at(url_of(&server, "jobs"));
    let [own, other] = ["", "2"].map(|suffix| connect_pool(&format!("{}{suffix}", fixture.url)));
    let call = || declared_quick::enqueue(1).on(&fixture.client);
    assert_has(call().in_transaction(&mut own.begin().await.unwrap()).await.unwrap_err(), "Client::migrate");
    fixture.client.migrate().await.unwrap();
    call().in_transaction(&mut own.begin().await.unwrap()).await.unwrap();
    assert_has(call().in_transaction(&mut other.begin().await.unwrap()).await.unwrap_err(), "separate_outbox=true");

    let mut app = App::new();
    app.only_registered().outbox(other);
    let worker = Worker::new(fixture.client.clone(), app, WorkerConfig::new()).unwrap();
    assert_has(worker.start().await.err().unwrap(), "separate_outbox=true");
}

#[tokio::test]
async fn programs_that_disagree_about_the_outbox_are_noticed() {
    let (server, admin) = own_server(&[]);
    let [built_in, separate] =
        [false, true].map(|flag| dtq::Client::connect(&format!("{}?separate_outbox={flag}", server.url())).unwrap());
    let start_relay = async || {
        let mut app = App::new();
        app.only_registered().outbox(connect_pool(&server.url()));
        Worker::new(separate.clone(), app, WorkerConfig::new()).unwrap().start().await
    };
    separate.store().identity("own").await.unwrap();
    admin.run(dtq::outbox::Dialect::Postgres.schema());
    admin.run("INSERT INTO dtq_outbox_owner VALUES (1, 'other', '')");
    // On a busy machine, the relay finds the other owner only after its start.
    if let Ok(relay) = start_relay().await {
        relay.stop().await;
    }
    built_in.check().await.unwrap();

    admin.run("DELETE FROM dtq_outbox_owner");
    let relay = start_relay().await.unwrap();
    eventually("the store knows its outbox", async || built_in.check().await.err()).await;
    relay.stop().await;
    admin.run("DELETE FROM dtq.members");
    assert_has(built_in.check().await.unwrap_err(), "already has its own outbox");

    admin.run("INSERT INTO dtq.dtq_outbox (queue, task, payload, created_at) VALUES ('a', 'b', '{}', now() - interval '1 hour')");
    assert_has(&separate.check().await.unwrap()[0], "a program lacks separate_outbox=true");
    admin.run("UPDATE dtq.identity SET has_postgres_outbox = false");
    assert_has(&built_in.check().await.unwrap()[0], "once a worker runs");
}

#[dtq::task]
async fn found_in_the_outbox() {}

#[tokio::test]
async fn a_test_finds_the_outbox_of_its_database_or_says_why_not() {
    let (server, admin) = own_server(&[]);
    let run_test = async || {
        let (t, pool) = (dtq::testing::TestApp::new(), connect_pool(&server.url()));
        t.outbox(pool.clone()).await;
        let mut transaction = pool.begin().await.unwrap();
        found_in_the_outbox::enqueue().on(t.client()).in_transaction(&mut transaction).await.unwrap();
        transaction.commit().await.unwrap();
        t.drain().await.assert_ran::<found_in_the_outbox>(1);
    };
    let failure = async || {
        let panic = AssertUnwindSafe(run_test()).catch_unwind().await.unwrap_err();
        panic.downcast::<String>().map_or_else(|panic| panic.downcast::<&str>().unwrap().to_string(), |text| *text)
    };
    let create_store = |schema| {
        let client = dtq::Client::connect(&format!("{}?schema={schema}", server.url())).unwrap();
        admin.run(&client.store().schema().unwrap().script(&[]));
    };

    assert_has(failure().await, "migrate --print");
    create_store("first");
    run_test().await;
    create_store("second");
    assert_has(failure().await, "several stores");
    admin.run("CREATE TABLE dtq_outbox (LIKE first.dtq_outbox INCLUDING ALL)");
    run_test().await;
}
