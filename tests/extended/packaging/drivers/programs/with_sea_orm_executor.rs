//! Only SeaORM 2 has `DatabaseExecutor`.

use sea_orm::{Database, DatabaseExecutor, TransactionTrait};

use crate::common::{Result, note, print_first_note, variable};

pub async fn via_outbox() -> Result {
    let db = Database::connect(variable("SQLITE")).await?;
    let error = note::enqueue("no transaction".into()).via_outbox(&DatabaseExecutor::from(&db)).await.unwrap_err();
    assert!(error.to_string().contains("not in a transaction"), "{error}");

    let tx = db.begin().await?;
    note::enqueue("executor".into()).via_outbox(&DatabaseExecutor::from(&tx)).await?;
    tx.commit().await?;
    print_first_note(db).await
}
