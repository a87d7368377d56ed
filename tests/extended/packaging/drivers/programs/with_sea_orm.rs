use dtq::outbox::{InboxKey, first_time};
use sea_orm::{Database, DatabaseConnection, TransactionTrait};

use crate::common::{KEEP, Result, later, note, print_first_note, run_in_own_database, variable};

dtq::driver!(sea_orm);

async fn produce(db: DatabaseConnection, name: &str) -> Result {
    let error = note::enqueue("no transaction".into()).via_outbox(&db).await.unwrap_err();
    assert!(error.to_string().contains("not in a transaction"), "{error}");

    let tx = db.begin().await?;
    note::enqueue("rolled back".into()).via_outbox(&tx).await?;
    tx.rollback().await?;

    let tx = db.begin().await?;
    assert!(first_time(&tx, InboxKey::shared(name), KEEP).await?);
    assert!(!first_time(&tx, InboxKey::shared(name), KEEP).await?);
    note::enqueue(name.into()).via_outbox(&tx).await?;
    Ok(tx.commit().await?)
}

#[dtq::task]
async fn on_sea_orm(ctx: &dtq::Context) -> Result<dtq::types::TaskId> {
    let db = Database::connect(variable("POSTGRES")).await?;
    let task = later().in_transaction(&db).await?;
    let tx = db.begin().await?;
    task.cancel("").in_transaction(&tx).await?;
    let id = ctx.complete_in(&tx, task.id().clone()).await?;
    tx.commit().await?;
    Ok(id)
}

pub async fn in_transaction() -> Result {
    run_in_own_database(on_sea_orm::enqueue()).await
}

pub async fn via_outbox() -> Result {
    for (url, name) in [("POSTGRES", "sea_orm on Postgres"), ("SQLITE", "sea_orm on SQLite")] {
        let db = Database::connect(variable(url)).await?;
        tokio::spawn(produce(db.clone(), name)).await??;
        print_first_note(db).await?;
    }
    Ok(())
}
