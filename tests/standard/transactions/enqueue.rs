//! A committed task exists.

use dtq::ActionOutcome;
use dtq::prelude::*;
use dtq::types::Status;
use dtq::types::limits::LimitChanges;
use dtq_tests::{PostgresServer, ProgramFixture, SqlSession, TIMEOUT, connect_pool};

use crate::fixture::{Fixture, HOUR, assert_has, echo, hook, sync};

#[tokio::test]
async fn only_what_is_committed_runs_in_the_order_of_the_calls() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let mut tx = f.begin().await;
    let lost = echo::enqueue(0).in_transaction(&mut tx).await?;
    tx.rollback().await?;

    let mut tx = f.begin().await;
    let first = echo::enqueue(1).idempotency_key("k").in_transaction(&mut tx).await?;
    let mut savepoint = sqlx::Connection::begin(&mut *tx).await?;
    echo::enqueue(0).in_transaction(&mut savepoint).await?;
    savepoint.rollback().await?;
    echo::enqueue_many([2, 3]).in_transaction(&mut tx).await?;
    assert!(echo::enqueue_many([]).in_transaction(&mut tx).await?.is_empty());
    hook::enqueue_many([(7, 1), (7, 2)]).in_transaction(&mut tx).await?;
    f.assert_not_enqueued::<echo>(|_| true);
    tx.commit().await?;
    echo::enqueue(4).await?;
    hook::enqueue(7, 3).await?;
    echo::enqueue(5).in_transaction(&mut f.pool.acquire().await?).await?;

    assert!(f.enqueued::<echo>().iter().map(|call| call.n).eq(1..=5));
    let report = f.drain().await;
    assert_eq!((report.results::<echo>(), report.results::<hook>()), (vec![1, 2, 3, 4, 5], vec![1, 2, 3]));
    assert_eq!((first.result(TIMEOUT).await?, lost.status().await?), (1, None));
    Ok(())
}

#[tokio::test]
async fn without_a_worker_committed_tasks_are_counted_and_reported() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let mut tx = f.begin().await;
    echo::enqueue_many(0..314).queue("mail").in_transaction(&mut tx).await?;
    tx.commit().await?;
    f.sql.run(
        "UPDATE requests
         SET called_at = called_at - interval '1 hour', committed_at = committed_at - interval '1 hour'",
    );

    let operator = ProgramFixture::at(f.schema.url());
    assert_eq!(operator.client.queues().await?, ["mail".parse()?]);
    assert_eq!(operator.client.queue("mail").stats().await?.queued, 314);
    assert!(operator.client.queue("mail").latency().await? >= Some(HOUR));
    let report = operator.dtq(&["doctor"]).out;
    assert!(report.contains("No worker") && report.contains("mail") && report.contains("314"), "{report}");
    Ok(())
}

#[tokio::test]
async fn a_delayed_task_is_cancelled_by_its_key_right_after_its_commit() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    for n in 0..50 {
        let mut tx = f.begin().await;
        echo::enqueue(n).delay(HOUR).idempotency_key(n.to_string()).in_transaction(&mut tx).await?;
        tx.commit().await?;
        assert_eq!(echo::by_key(n.to_string()).cancel("not needed").await?, ActionOutcome::Done);
    }
    f.run_to_end().await.assert_nothing_ran();
    Ok(())
}

#[tokio::test]
async fn a_delay_and_a_time_to_live_count_from_the_call() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let client = Client::connect(&f.schema.url())?;
    let mut tx = f.begin().await;
    let due = echo::enqueue(1).delay(HOUR).on(&client).in_transaction(&mut tx).await?;
    let expired = echo::enqueue(2).ttl(HOUR).on(&client).in_transaction(&mut tx).await?;
    tx.commit().await?;
    assert_eq!(f.view(due.id(), "status"), "delayed");
    f.sql.run("UPDATE requests SET called_at = called_at - interval '2 hours'");

    client.store().claim(dtq_tests::claim_request(2)).await?;
    assert_eq!([due.status().await?, expired.status().await?], [Status::Running, Status::Expired].map(Some));
    Ok(())
}

#[tokio::test]
async fn the_id_of_a_merged_call_leads_to_its_task_and_the_last_commit_wins() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let (mut slow, mut quick) = (f.begin().await, f.begin().await);
    let merged = sync::enqueue(7, 2).in_transaction(&mut slow).await?;
    let first = sync::enqueue(7, 1).in_transaction(&mut quick).await?;
    quick.commit().await?;
    slow.commit().await?;
    assert_eq!([first.merged_into().await?, merged.merged_into().await?], [None, Some(first.id().clone())]);

    let (result, report) = tokio::join!(merged.result(TIMEOUT / 2), f.drain());
    report.assert_ran::<sync>(1);
    assert_eq!(result?, (7, 2));
    assert_eq!(
        f.view(merged.id(), "concat_ws(' ', merged_into, status, result)"),
        format!("{} succeeded [7, 2]", first.id())
    );
    assert_eq!(merged.cancel("too late").await?, ActionOutcome::InvalidStatus(Status::Succeeded));

    f.advance(2 * HOUR).await;
    f.drain().await.assert_nothing_ran();
    assert_eq!(f.sql.run("SELECT count(*) FROM merged_calls"), ["0"]);
    Ok(())
}

#[tokio::test]
async fn a_full_queue_refuses_new_tasks_and_the_transaction_continues() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    f.client().queue("default").set_limits(LimitChanges::new().depth(2), "").await?;
    sync::enqueue(7, 1).await?;
    echo::enqueue(1).in_transaction(&mut f.pool.acquire().await?).await?;

    let mut tx = f.begin().await;
    assert!(matches!(echo::enqueue(2).in_transaction(&mut tx).await, Err(EnqueueError::QueueFull { depth: 2, .. })));
    sync::enqueue(7, 2).in_transaction(&mut tx).await?;
    tx.commit().await?;
    assert_eq!(f.drain().await.assert_ran::<echo>(1).results::<sync>(), [(7, 2)]);
    Ok(())
}

#[tokio::test]
async fn the_calls_of_a_large_commit_count_towards_the_depth_at_once() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    f.client().queue("default").set_limits(LimitChanges::new().depth(600), "").await?;
    echo::enqueue_many(0..600).in_transaction(&mut f.pool.acquire().await?).await?;
    assert!(matches!(echo::enqueue(1).await, Err(EnqueueError::QueueFull { depth: 600, .. })));
    Ok(())
}

#[tokio::test]
async fn a_full_queue_refuses_the_successor_of_a_running_task() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    f.client().queue("default").set_limits(LimitChanges::new().depth(1), "").await?;
    sync::enqueue(7, 1).await?;
    f.crash_worker().await;
    echo::enqueue(1).await?;
    let successor = sync::enqueue(7, 2).in_transaction(&mut f.begin().await).await;
    assert!(matches!(successor, Err(EnqueueError::QueueFull { .. })), "{successor:?}");
    Ok(())
}

#[tokio::test]
async fn a_commit_notifies_idle_workers_and_stays_durable() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let mut listener = sqlx::postgres::PgListener::connect(&f.schema.url_at(f.schema.port())).await?;
    listener.listen(&format!("dtq.{}", f.schema.name())).await?;
    let mut tx = f.begin().await;
    sqlx::query("SET LOCAL synchronous_commit = remote_apply").execute(&mut *tx).await?;
    echo::enqueue(1).in_transaction(&mut tx).await?;
    sqlx::query("SET CONSTRAINTS ALL IMMEDIATE").execute(&mut *tx).await?;
    let durability: String = sqlx::query_scalar("SHOW synchronous_commit").fetch_one(&mut *tx).await?;
    assert_eq!(durability, "remote_apply");
    tx.commit().await?;
    assert_has(dtq_tests::promptly("the notification", listener.recv()).await?.payload(), r#""tasks""#);
    Ok(())
}

#[tokio::test]
async fn what_cannot_work_names_its_remedy() -> anyhow::Result<()> {
    let server = PostgresServer::start()?;
    SqlSession::open(&server.url()).run("CREATE USER stranger");
    let client = Client::connect(&server.url())?;
    let error = async |url: &str, client: &Client| {
        let mut tx = connect_pool(url).begin().await.unwrap();
        echo::enqueue(1).on(client).in_transaction(&mut tx).await.unwrap_err()
    };
    // The first call creates the tables.
    echo::enqueue(1).on(&client).in_transaction(&mut connect_pool(&server.url()).begin().await?).await?;

    let elsewhere = format!("{}/template1", server.url().rsplit_once('/').unwrap().0);
    assert_has(error(&elsewhere, &client).await, "DTQ_URL names this database");
    Client::connect(&elsewhere)?.migrate().await?;
    assert_has(error(&elsewhere, &client).await, "a store other than the client's");
    assert_has(error(&elsewhere, &Client::connect(&server.url())?).await, "a store other than the client's");
    assert_has(
        error(&format!("postgres://stranger@127.0.0.1:{}/postgres", server.port()), &client).await,
        "migrate --grant",
    );
    assert_has(error("sqlite::memory:", &client).await, "via_outbox");
    assert_has(error(&server.url(), &Client::connect("sqlite::memory:")?).await, "TestApp::postgres");
    Ok(())
}

#[tokio::test]
async fn other_arguments_for_an_idempotency_key_are_reported() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let mut connection = f.pool.acquire().await?;
    let mut call = async |cents| echo::enqueue(cents).idempotency_key("order-1").in_transaction(&mut connection).await;
    // The key belongs to a request at first, so the conflict shows only after the commit.
    let [first, other, same] = [call(500).await?, call(700).await?, call(500).await?];
    let _ = f.drain().await;
    assert_eq!(same.merged_into().await?.as_ref(), Some(first.id()));
    assert_eq!(other.status().await?, Some(Status::DeadLettered));

    let refused = call(700).await;
    assert!(matches!(&refused, Err(EnqueueError::OtherArguments { id, .. }) if id == first.id()), "{refused:?}");
    call(500).await?;
    Ok(())
}

#[tokio::test]
async fn the_last_committed_time_of_a_unique_task_counts() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let now = f.client().store().now().await?;
    let mut tx = f.begin().await;
    let mut handles = Vec::new();
    for hours in [2, 1, 2, 3, 2] {
        handles.push(sync::enqueue(7, 1).at(now.plus(hours * HOUR)).in_transaction(&mut tx).await?);
    }
    tx.commit().await?;
    assert_eq!(handles[0].record().await?.unwrap().due_at, Some(now.plus(2 * HOUR)));
    Ok(())
}

#[tokio::test]
async fn a_call_that_would_expire_before_its_time_is_refused() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let at = f.client().store().now().await?.plus(2 * HOUR);
    let mut tx = f.begin().await;
    let refused = echo::enqueue(1).at(at).ttl(HOUR).in_transaction(&mut tx).await.unwrap_err();
    assert_has(&refused, "would expire before it is due");
    echo::enqueue(2).at(at).ttl(3 * HOUR).in_transaction(&mut tx).await?;
    tx.commit().await?;
    assert!(f.enqueued::<echo>().iter().map(|call| call.n).eq([2]));
    Ok(())
}
