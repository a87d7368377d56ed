//! Interrupts a task in the middle of its queries.

use std::pin::pin;
use std::sync::Arc;

use dtq::prelude::*;
use dtq::testing::Interruptions;
use dtq::{Call, Task};
use dtq_tests::{PostgresSchema, PostgresServer, SqlSession, connect_pool};
use futures_util::{FutureExt, TryFutureExt};
use sqlx::postgres::PgPoolOptions;
use sqlx::{AnyPool, Executor, PgConnection, PgPool};
use tokio_postgres::NoTls;

use crate::fixture::echo;

#[dtq::task]
async fn credit(ctx: &Context, #[state] pool: &AnyPool, completes: bool) -> Result<(), TaskError> {
    let mut tx = pool.begin().await?;
    echo::enqueue(50).in_transaction(&mut tx).await?;
    if completes {
        ctx.complete_in(&mut tx, ()).await?;
    }
    Ok(tx.commit().await?)
}

async fn credits_once(completes: bool) {
    let schema = PostgresSchema::create();
    let pool = connect_pool(&schema.url_at(schema.port()));
    let test = async |t: &TestApp| {
        t.state(pool.clone());
        credit::enqueue(completes).await.unwrap();
        t.drain().await.assert_all_succeeded().assert_ran::<credit>(1).assert_ran::<echo>(1);
    };
    Interruptions::new().trust::<echo>().postgres(format!("{}&response_timeout=60s", schema.url())).run(test).await;
}

#[tokio::test]
#[should_panic = "`credit` is interrupted after the statement `COMMIT`"]
async fn a_transaction_alone_is_repeated() {
    credits_once(false).await;
}

#[tokio::test]
async fn a_transaction_with_its_completion_is_not() {
    credits_once(true).await;
}

const DELETE: &str = "DELETE FROM files WHERE id = 1";
const LOWER: &str = "UPDATE quotas SET used = used - 1";

/// Tests that a call lowers the quota once. It trusts no task.
async fn lowers_the_quota_once<T: Task>(call: impl Fn() -> Call<T>) {
    let server = PostgresServer::start().unwrap();
    let sql = SqlSession::open(&server.url());
    sql.run("CREATE TABLE files (id int); CREATE TABLE quotas AS SELECT 1 AS used");
    // Only the runs that open a connection have this statement.
    let options = PgPoolOptions::new().after_connect(|new, _| new.execute("SET jit = off").map_ok(drop).boxed());
    let pool = options.connect_lazy(&server.url()).unwrap();
    let (client, connection) = tokio_postgres::connect(&server.url(), NoTls).await.unwrap();
    tokio::spawn(connection);
    let client = Arc::new(client);

    let test = async |t: &TestApp| {
        sql.run("DELETE FROM files; INSERT INTO files VALUES (1); UPDATE quotas SET used = 1");
        t.state(pool.clone()).state(client.clone());
        call().await.unwrap();
        t.drain().await.assert_all_succeeded();
        assert_eq!(sql.run("SELECT used FROM quotas"), ["0"]);
    };
    Interruptions::new().run(test).await;
}

async fn delete_and_lower(connection: &mut PgConnection) -> sqlx::Result<()> {
    if sqlx::query(DELETE).execute(&mut *connection).await?.rows_affected() > 0 {
        sqlx::query(LOWER).execute(connection).await?;
    }
    Ok(())
}

/// Completes a future without a suspension, as if each reply were there at once.
async fn without_waiting<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    tokio::task::block_in_place(|| {
        loop {
            match future.as_mut().now_or_never() {
                Some(output) => return output,
                None => std::thread::yield_now(),
            }
        }
    })
}

#[dtq::task]
async fn remove_quickly(#[state] pool: &PgPool) -> Result<(), TaskError> {
    let mut connection = without_waiting(pool.acquire()).await?;
    Ok(without_waiting(delete_and_lower(&mut connection)).await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[should_panic = "`remove_quickly` is interrupted after the statement `DELETE FROM files WHERE"]
async fn a_quick_reply_hides_no_point_in_a_helper() {
    lowers_the_quota_once(remove_quickly::enqueue).await;
}

#[tokio::test]
async fn a_correct_helper_needs_no_trust() {
    async fn in_one_transaction(pool: &PgPool) -> sqlx::Result<()> {
        let mut tx = pool.begin().await?;
        delete_and_lower(&mut tx).await?;
        tx.commit().await
    }
    #[dtq::task]
    async fn remove_atomically(#[state] pool: &PgPool) -> Result<(), TaskError> {
        Ok(in_one_transaction(pool).await?)
    }
    lowers_the_quota_once(remove_atomically::enqueue).await;
}

#[dtq::task]
async fn remove_directly(#[state] client: &Arc<tokio_postgres::Client>, is_atomic: bool) -> Result<(), TaskError> {
    if is_atomic {
        client.execute(&format!("WITH gone AS ({DELETE} RETURNING id) {LOWER} FROM gone"), &[]).await?;
    } else if client.execute(DELETE, &[]).await? > 0 {
        client.execute(LOWER, &[]).await?;
    }
    Ok(())
}

#[tokio::test]
#[should_panic = "`remove_directly` is interrupted after the `.await`"]
async fn a_driver_without_events_is_interrupted_in_the_task_itself() {
    lowers_the_quota_once(|| remove_directly::enqueue(false)).await;
}

#[tokio::test]
async fn a_correct_task_with_such_a_driver_needs_no_trust() {
    lowers_the_quota_once(|| remove_directly::enqueue(true)).await;
}
