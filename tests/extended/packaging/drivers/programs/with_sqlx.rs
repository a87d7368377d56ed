use dtq::outbox::{InboxKey, first_time};

use crate::common::{KEEP, Result, later, note, print_first_note, run_in_own_database, variable};

dtq::driver!(sqlx::Postgres);
dtq::driver!(sqlx::Sqlite);

macro_rules! run {
    ($pool:ty, $url:literal, $name:literal) => {
        let pool = <$pool>::connect(&variable($url)).await?;
        let for_relay = pool.clone();
        let produce = async move {
            let mut tx = pool.begin().await?;
            note::enqueue("rolled back".into()).via_outbox(&mut tx).await?;
            tx.rollback().await?;

            let mut tx = pool.begin().await?;
            assert!(first_time(&mut tx, InboxKey::shared($name), KEEP).await?);
            assert!(!first_time(&mut tx, InboxKey::shared($name), KEEP).await?);
            note::enqueue($name.into()).via_outbox(&mut *tx).await?;
            Result::Ok(tx.commit().await?)
        };
        tokio::spawn(produce).await??;
        print_first_note(for_relay).await?;
    };
}

#[dtq::task]
async fn on_sqlx(ctx: &dtq::Context) -> Result<dtq::types::TaskId> {
    let pool = sqlx::PgPool::connect(&variable("POSTGRES")).await?;
    let task = later().in_transaction(&mut pool.acquire().await?).await?;
    let mut tx = pool.begin().await?;
    task.cancel("").in_transaction(&mut tx).await?;
    let id = ctx.complete_in(&mut tx, task.id().clone()).await?;
    tx.commit().await?;
    Ok(id)
}

pub async fn in_transaction() -> Result {
    run_in_own_database(on_sqlx::enqueue()).await
}

pub async fn via_outbox() -> Result {
    run!(sqlx::PgPool, "POSTGRES", "sqlx::Postgres");
    run!(sqlx::SqlitePool, "SQLITE", "sqlx::Sqlite");
    Ok(())
}
