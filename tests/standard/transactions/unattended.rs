//! Requests mean the same however long they wait to be applied.

use dtq::prelude::*;
use dtq::store::BATCH;
use dtq::types::Status;
use dtq_tests::claim_request;

use crate::fixture::{Fixture, PAID, assert_has, echo, order, sync};

#[dtq::task(unique(key = "report", period = "1h"))]
async fn report() {}

#[dtq::task]
async fn delegate(flow: &Flow) -> Result<u32, TaskError> {
    Ok(flow.run(echo::enqueue(1).queue("other").group("7")).await?)
}

#[tokio::test]
async fn keys_count_as_of_the_commit() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    // This client has the server's clock.
    let client = Client::connect(&f.schema.url())?;
    let let_two_hours_pass = || {
        f.sql.run(
            "UPDATE keys SET expires_at = expires_at - interval '2 h';
             UPDATE requests SET called_at = called_at - interval '2 h', committed_at = committed_at - interval '2 h';
             SELECT clean_up(id, 100) FROM queues",
        )
    };
    let mut connection = f.pool.acquire().await?;
    let first = report::enqueue().on(&client).await?;
    let duplicate = report::enqueue().on(&client).in_transaction(&mut connection).await?;
    report::by_key("report").on(&client).cancel("").in_transaction(&mut connection).await?;
    report::enqueue().on(&client).in_transaction(&mut connection).await?;
    let_two_hours_pass();
    let last = report::enqueue().on(&client).in_transaction(&mut connection).await?;
    assert_eq!(f.view(duplicate.id(), "status || ' ' || cancel_requested"), "queued true");

    assert_eq!(duplicate.merged_into().await?.as_ref(), Some(first.id()));
    assert_eq!(first.record().await?.unwrap().status, Status::Cancelled);
    assert_eq!(last.merged_into().await?, None);
    Ok(())
}

#[tokio::test]
async fn a_cancellation_does_not_reach_a_later_step_from_another_queue() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let client = Client::connect(&f.schema.url())?;
    let steps = echo::tasks().queue("other").group("7").on(&client);
    steps.cancel("").in_transaction(&mut f.pool.acquire().await?).await?;
    delegate::enqueue().on(&client).await?;

    let mut app = App::new();
    app.only_registered().register::<delegate>();
    let worker = dtq::Worker::new(client, app, dtq::WorkerConfig::new())?.start().await?;
    dtq_tests::eventually("the step exists", async || f.sql.run("SELECT id FROM tasks WHERE is_step").pop()).await;
    worker.stop().await;
    assert_eq!(steps.status(Status::Queued).count().await?, 1);
    Ok(())
}

#[tokio::test]
async fn a_claim_respects_the_cancellation_of_a_call_that_is_not_merged_yet() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let task = sync::enqueue(7, 1).await?;
    let mut tx = f.begin().await;
    echo::enqueue_many([0; 5 * BATCH]).in_transaction(&mut tx).await?;
    sync::enqueue(7, 2).in_transaction(&mut tx).await?.cancel("").in_transaction(&mut tx).await?;
    tx.commit().await?;

    // Another commit cannot get between these calls.
    assert_eq!(f.sql.run("SELECT count(DISTINCT position) FROM requests"), ["1"]);
    assert_ne!(&f.client().store().claim(claim_request(1)).await?.deliveries[0].lease.task_id, task.id());
    Ok(())
}

#[tokio::test]
async fn signals_that_are_not_applied_yet_count_as_unread() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let workflow = order::enqueue(1).await?;
    workflow.signal(PAID, 1).await?;
    f.sql.run("UPDATE workflows SET signals = 999");

    let mut tx = f.begin().await;
    workflow.signal(PAID, 1).in_transaction(&mut tx).await?;
    assert_has(workflow.signal(PAID, 1).in_transaction(&mut tx).await.unwrap_err(), "1000");
    tx.commit().await?;
    workflow.record().await?;
    let by_key = order::by_key("order-1").signal(PAID, 1);
    assert_has(by_key.in_transaction(&mut f.begin().await).await.unwrap_err(), "1000");
    Ok(())
}
