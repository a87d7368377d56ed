//! Interrupts a task in the middle of its queries.

use dtq::prelude::*;
use dtq::testing::Interruptions;
use dtq_tests::{PostgresSchema, connect_pool};
use sqlx::AnyPool;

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
    Interruptions::new()
        .trust::<credit>()
        .trust::<echo>()
        .postgres(format!("{}&response_timeout=60s", schema.url()))
        .run(test)
        .await;
}

#[tokio::test]
#[should_panic = "`credit` is interrupted after the `.await`"]
async fn a_transaction_alone_is_repeated() {
    credits_once(false).await;
}

#[tokio::test]
async fn a_transaction_with_its_completion_is_not() {
    credits_once(true).await;
}
