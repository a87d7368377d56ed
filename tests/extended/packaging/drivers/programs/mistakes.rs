//! This program must not compile.

dtq::driver!(sqlx::Postgres);
dtq::driver!(tokio_postgres);
dtq::driver!(tokio_postgres);

#[dtq::task]
async fn welcome() {}

pub async fn a_pool_instead_of_a_transaction(pool: sqlx::PgPool) {
    welcome::enqueue().in_transaction(&pool).await.unwrap();
}

pub fn a_missing_driver(app: &mut dtq::App, pool: sqlx::SqlitePool) {
    app.outbox(pool);
}

pub async fn a_driver_that_is_named_twice(tx: tokio_postgres::Transaction<'_>) {
    welcome::enqueue().in_transaction(&tx).await.unwrap();
}

fn main() {}
