use deadpool_postgres::{Manager, Pool};
use dtq::outbox::{InboxKey, first_time};
use tokio_postgres::NoTls;

use crate::common::{KEEP, Result, later, note, print_first_note, run_in_own_database, variable};

dtq::driver!(tokio_postgres);
dtq::driver!(deadpool_postgres);

async fn produce_without_pool() -> Result {
    let (mut client, connection) = tokio_postgres::connect(&variable("POSTGRES"), NoTls).await?;
    tokio::spawn(connection);
    let tx = client.transaction().await?;
    note::enqueue("rolled back".into()).via_outbox(&tx).await?;
    tx.rollback().await?;

    let tx = client.transaction().await?;
    note::enqueue("tokio_postgres".into()).via_outbox(&tx).await?;
    Ok(tx.commit().await?)
}

async fn produce(pool: Pool) -> Result {
    let mut client = pool.get().await?;
    let tx = client.transaction().await?;
    assert!(first_time(&tx, InboxKey::shared("deadpool"), KEEP).await?);
    assert!(!first_time(&tx, InboxKey::shared("deadpool"), KEEP).await?);
    note::enqueue("deadpool_postgres".into()).via_outbox(&tx).await?;
    Ok(tx.commit().await?)
}

#[dtq::task]
async fn on_tokio_postgres(ctx: &dtq::Context) -> Result<dtq::types::TaskId> {
    let (mut client, connection) = tokio_postgres::connect(&variable("POSTGRES"), NoTls).await?;
    tokio::spawn(connection);
    let task = later().in_transaction(&client).await?;
    let tx = client.transaction().await?;
    task.cancel("").in_transaction(&tx).await?;
    let id = ctx.complete_in(&tx, task.id().clone()).await?;
    tx.commit().await?;
    Ok(id)
}

#[dtq::task]
async fn on_deadpool(ctx: &dtq::Context) -> Result<dtq::types::TaskId> {
    let mut client = Pool::builder(Manager::new(variable("POSTGRES").parse()?, NoTls)).build()?.get().await?;
    let task = later().in_transaction(&client).await?;
    let tx = client.transaction().await?;
    task.cancel("").in_transaction(&tx).await?;
    let id = ctx.complete_in(&tx, task.id().clone()).await?;
    tx.commit().await?;
    Ok(id)
}

pub async fn in_transaction() -> Result {
    run_in_own_database(on_tokio_postgres::enqueue()).await?;
    run_in_own_database(on_deadpool::enqueue()).await
}

pub async fn via_outbox() -> Result {
    let pool = Pool::builder(Manager::new(variable("POSTGRES").parse()?, NoTls)).build()?;
    tokio::spawn(produce_without_pool()).await??;
    print_first_note(pool.clone()).await?;
    tokio::spawn(produce(pool.clone())).await??;
    print_first_note(pool).await
}
