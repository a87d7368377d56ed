//! An outbox belongs to one store.

use dtq::outbox::Relay;
use dtq::{App, Worker, WorkerError};
use dtq_tests::{WorkerFixture, World, eventually, on_all_stores};

use crate::fixture::Fixture;
use crate::tasks::echo;

async fn another_store_gets_no_rows_until_it_takes_the_outbox_over(w: &World) {
    let fixture = Fixture::new(w).await;
    fixture.commit(echo::enqueue("first".into(), 1)).await;
    fixture.relay().await;
    fixture.commit(echo::enqueue("second".into(), 2)).await;

    let other = World::sqlite().await;
    let relay = Relay::new(fixture.db.pool.clone(), other.client());
    relay
        .run_until(async {
            let problem = eventually("the relay refuses", || async {
                other.client().relays().await.unwrap().pop()?.database_problem
            })
            .await;
            assert!(problem.message.contains("belongs to another store"), "{problem:?}");
            assert_eq!(fixture.db.due_rows().await, 1);

            fixture.db.execute(problem.remedy.split('`').nth(1).unwrap()).await;
            fixture.db.relayed().await;
        })
        .await;
    assert_eq!(other.client().queue("default").stats().await.unwrap().queued, 1);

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
    for number in 0..2 {
        fixture.commit(echo::enqueue(String::new(), number)).await;
        fixture.relay().await;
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
    w.store().identity("another").await.unwrap();
    fixture.commit(echo::enqueue("second".into(), 2)).await;

    let outage = async {
        eventually("the relay refuses", || async { w.client().relays().await.unwrap().pop()?.database_problem }).await;
        // This is long enough for one check of the owner to time out.
        w.server().command::<()>(&["CLIENT", "PAUSE", "4000"]);
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    };
    Relay::new(fixture.db.pool.clone(), w.client()).run_until(outage).await;
    assert_eq!(fixture.db.due_rows().await, 1);
}

on_all_stores! { another_store_gets_no_rows_until_it_takes_the_outbox_over }
