//! The task that the tests of transactions and their worker program share.

use dtq::prelude::*;
use sqlx::{AnyPool, AssertSqlSafe};

pub(crate) const ISOLATION_LEVELS: [&str; 3] = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"];

/// Books a cent from the account `-number` to the account `number`. No row lock keeps two attempts apart.
#[dtq::task(backoff = fixed("100ms"), max_attempts = "unlimited", max_crashes = 1000)]
pub(crate) async fn transfer(ctx: &Context, #[state] pool: &AnyPool, number: u32) -> Result<u32, TaskError> {
    let level = ISOLATION_LEVELS[number as usize % ISOLATION_LEVELS.len()];
    let mut tx = pool.begin_with(AssertSqlSafe(format!("BEGIN ISOLATION LEVEL {level}"))).await?;
    let number = ctx.complete_in(&mut tx, number).await?;
    sqlx::query("INSERT INTO bookings VALUES (-$1, -1), ($1, 1)").bind(i64::from(number)).execute(&mut *tx).await?;
    tx.commit().await?;
    Ok(number)
}
