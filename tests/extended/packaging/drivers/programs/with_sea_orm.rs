use dtq::outbox::{InboxKey, first_time};
use sea_orm::{Database, DatabaseConnection, TransactionTrait};

use crate::common::{KEEP, Result, note, print_first_note, variable};

dtq::driver!(sea_orm::Postgres);

async fn produce(db: DatabaseConnection) -> Result {
    let tx = db.begin().await?;
    note::enqueue("rolled back".into()).via_outbox(&tx).await?;
    tx.rollback().await?;

    let tx = db.begin().await?;
    assert!(first_time(&tx, InboxKey::shared("sea_orm"), KEEP).await?);
    assert!(!first_time(&tx, InboxKey::shared("sea_orm"), KEEP).await?);
    note::enqueue("sea_orm".into()).via_outbox(&tx).await?;
    Ok(tx.commit().await?)
}

pub async fn run() -> Result {
    let db = Database::connect(variable("POSTGRES")).await?;
    tokio::spawn(produce(db.clone())).await??;
    print_first_note(db).await
}
