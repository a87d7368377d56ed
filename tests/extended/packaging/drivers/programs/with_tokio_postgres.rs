use deadpool_postgres::{Manager, Pool};
use dtq::outbox::{InboxKey, first_time};
use tokio_postgres::NoTls;

use crate::common::{KEEP, Result, note, print_first_note, variable};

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

pub async fn run() -> Result {
    let pool = Pool::builder(Manager::new(variable("POSTGRES").parse()?, NoTls)).build()?;
    tokio::spawn(produce_without_pool()).await??;
    print_first_note(pool.clone()).await?;
    tokio::spawn(produce(pool.clone())).await??;
    print_first_note(pool).await
}
