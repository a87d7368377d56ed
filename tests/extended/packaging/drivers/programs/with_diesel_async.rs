// The test defines `body!` before this, because the closure of a transaction depends on the version.

use diesel_async::pooled_connection::AsyncDieselConnectionManager;
use diesel_async::pooled_connection::deadpool::Pool;
use diesel_async::{AsyncConnection, AsyncPgConnection};
use dtq::outbox::{InboxKey, first_time};

use crate::common::{KEEP, Result, later, note, print_first_note, run_in_own_database, variable};

dtq::driver!(diesel_async::deadpool);

async fn produce(pool: Pool<AsyncPgConnection>) -> Result {
    let mut own = AsyncPgConnection::establish(&variable("POSTGRES")).await?;
    let rolled_back = own.transaction(body!(conn, {
        note::enqueue("rolled back".into()).via_outbox(conn).await?;
        Result::<()>::Err("on purpose".into())
    }));
    assert_eq!(rolled_back.await.unwrap_err().to_string(), "on purpose");

    let mut pooled = pool.get().await?;
    let error = first_time(&mut pooled, InboxKey::shared("diesel_async"), KEEP).await.unwrap_err();
    assert!(error.to_string().contains("not in a transaction"), "{error}");

    let committed = pooled.transaction(body!(conn, {
        assert!(first_time(&mut *conn, InboxKey::shared("diesel_async"), KEEP).await?);
        assert!(!first_time(&mut *conn, InboxKey::shared("diesel_async"), KEEP).await?);
        Result::Ok(note::enqueue("diesel_async".into()).via_outbox(conn).await?)
    }));
    committed.await
}

#[dtq::task]
async fn on_diesel_async(ctx: &dtq::Context) -> Result<dtq::types::TaskId> {
    let mut conn = AsyncPgConnection::establish(&variable("POSTGRES")).await?;
    let task = later().in_transaction(&mut conn).await?;
    let committed = conn.transaction(body!(conn, {
        task.cancel("").in_transaction(&mut *conn).await?;
        Result::Ok(ctx.complete_in(conn, task.id().clone()).await?)
    }));
    committed.await
}

pub async fn in_transaction() -> Result {
    run_in_own_database(on_diesel_async::enqueue()).await
}

pub async fn via_outbox() -> Result {
    let manager = AsyncDieselConnectionManager::new(variable("POSTGRES"));
    let pool = Pool::builder(manager).build()?;
    tokio::spawn(produce(pool.clone())).await??;
    print_first_note(pool).await
}
