//! An outbox belongs to one store.

use std::time::Duration;

use dtq::outbox::{DatabaseProblem, Relay};
use dtq::{App, Worker, WorkerError};
use dtq_tests::{CapturedLog, ProgramFixture, TIMEOUT, WorkerFixture, World, eventually, on_all_stores};
use tokio::time::{sleep, timeout};

use crate::fixture::Fixture;
use crate::tasks::echo;

/// Waits until a relay of this store reports that the outbox has another owner.
async fn refusal(w: &World) -> DatabaseProblem {
    let reported = || async { w.client().relays().await.unwrap().pop()?.database_problem };
    let problem = eventually("the relay refuses", reported).await;
    assert!(problem.message.contains("belongs to another store"), "{problem:?}");
    problem
}

async fn let_a_check_time_out(w: &World) {
    w.server().command::<()>(&["CLIENT", "PAUSE", "4000"]);
    sleep(Duration::from_secs(5)).await;
}

async fn a_new_store_gets_no_rows_until_it_adopts_the_outbox(w: &World) {
    let fixture = Fixture::new(w).await;
    fixture.commit(echo::enqueue("first".into(), 1)).await;
    fixture.relay().await;
    fixture.commit(echo::enqueue("second".into(), 2)).await;

    let other = World::sqlite().await;
    let relay = Relay::new(fixture.db.pool.clone(), other.client());
    relay
        .run_until(async {
            let problem = refusal(&other).await;
            assert_eq!(fixture.db.due_rows().await, 1);

            let command = Vec::from_iter(problem.remedy.split('`').nth(1).unwrap().split(' '));
            let program = ProgramFixture::new(&other);
            assert!(program.dtq(&command).err.contains("--yes"));
            assert!(program.dtq(&["store", "adopt-outbox", "f00", "--yes"]).err.contains("not the id of a store"));
            program.stdout(&[&command[..], &["--yes"]].concat());
            fixture.db.relayed().await;
        })
        .await;
    assert_eq!(other.client().queue("default").stats().await.unwrap().queued, 1);
}

async fn a_store_with_an_outbox_of_its_own_takes_another_over_only_by_hand(w: &World) {
    let fixture = Fixture::new(w).await;
    fixture.commit(echo::enqueue("first".into(), 1)).await;
    fixture.relay().await;
    fixture.commit(echo::enqueue("second".into(), 2)).await;

    let other = World::sqlite().await;
    other.store().identity(Some("its own")).await.unwrap();
    let id = w.store().identity(None).await.unwrap().unwrap();
    assert!(
        ProgramFixture::new(&other).dtq(&["store", "adopt-outbox", &id, "--yes"]).err.contains("already has an id")
    );
    let take_over = async {
        let problem = refusal(&other).await;
        fixture.db.execute(problem.remedy.split('`').nth(1).unwrap()).await;
        fixture.db.relayed().await;
    };
    Relay::new(fixture.db.pool.clone(), other.client()).run_until(take_over).await;

    // On a busy machine, a starting worker may leave the check to its relay.
    let refusal = eventually("a worker of the first store refuses to start", || async {
        let mut app = App::new();
        app.only_registered().register::<echo>().outbox(fixture.db.pool.clone());
        Worker::new(w.client(), app, WorkerFixture::config()).unwrap().start().await.err()
    });
    assert!(matches!(refusal.await, WorkerError::ForeignOutbox(_)));
}

#[tokio::test]
async fn a_store_that_has_lost_its_data_keeps_its_outbox() {
    let w = World::redis().await;
    let fixture = Fixture::new(&w).await;
    let logs = CapturedLog::start();
    for number in 0..2 {
        fixture.commit(echo::enqueue(String::new(), number)).await;
        fixture.relay().await;
        assert_eq!(logs.lines("the store has lost its data").len(), number as usize);
        assert_eq!(fixture.records::<echo>().await.len(), 1);
        w.server().command::<()>(&["FLUSHALL"]);
    }
}

#[tokio::test]
async fn an_outage_does_not_give_the_outbox_to_another_store_at_the_same_address() {
    let w = World::redis().await;
    let fixture = Fixture::new(&w).await;
    fixture.commit(echo::enqueue("first".into(), 1)).await;
    fixture.relay().await;
    w.server().command::<()>(&["FLUSHALL"]);
    w.store().identity(Some("another")).await.unwrap();
    fixture.commit(echo::enqueue("second".into(), 2)).await;

    let outage = async {
        refusal(&w).await;
        let_a_check_time_out(&w).await;
    };
    Relay::new(fixture.db.pool.clone(), w.client()).run_until(outage).await;
    assert_eq!(fixture.db.due_rows().await, 1);
}

#[tokio::test]
async fn a_running_relay_refuses_another_store_at_the_same_address() {
    let w = World::redis().await;
    let fixture = Fixture::new(&w).await;
    fixture.commit(echo::enqueue("first".into(), 1)).await;

    let replace_store = async {
        fixture.db.relayed().await;
        let key = w.server().keys().into_iter().find(|key| key.ends_with(":identity")).unwrap();
        w.server().command::<()>(&["SET", &key, "another"]);
        // The relay checks the owner at this interval.
        sleep(Duration::from_secs(10)).await;
        refusal(&w).await;

        fixture.commit(echo::enqueue("second".into(), 2)).await;
        let_a_check_time_out(&w).await;
    };
    fixture.relay_until(replace_store).await;
    assert_eq!(fixture.records::<echo>().await.len(), 1);
}

/// A Postgres store has an id from its creation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_relay_gives_its_store_no_id() {
    for w in [World::sqlite().await, World::redis().await] {
        let fixture = Fixture::new(&w).await;
        fixture.db.execute("INSERT INTO dtq_outbox_owner VALUES (1, 'another', 'elsewhere')").await;
        fixture.relay_until(refusal(&w)).await;
        assert_eq!(w.store().identity(None).await.unwrap(), None);
    }
}

async fn a_worker_does_not_wait_for_an_outbox_that_another_store_has_taken(w: &World) {
    let fixture = Fixture::new(w).await;
    fixture.db.execute("INSERT INTO dtq_outbox_owner VALUES (1, 'another', 'elsewhere')").await;
    // Without this table, the worker starts but cannot find out who owns the outbox.
    fixture.db.execute("ALTER TABLE dtq_outbox_owner RENAME TO hidden").await;
    fixture.commit(echo::enqueue("foreign".into(), 1)).await;
    let worker = fixture.worker().await;
    fixture.db.execute("ALTER TABLE hidden RENAME TO dtq_outbox_owner").await;

    timeout(TIMEOUT, worker.idle()).await.unwrap();
    assert!(worker.stop().await.service_failed);
    assert_eq!(fixture.db.due_rows().await, 1);
}

on_all_stores! {
    a_new_store_gets_no_rows_until_it_adopts_the_outbox,
    a_store_with_an_outbox_of_its_own_takes_another_over_only_by_hand,
    a_worker_does_not_wait_for_an_outbox_that_another_store_has_taken,
}
