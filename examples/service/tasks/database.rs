//! The service's only database. It has the customers and, in the schema `dtq`, the tasks.

use std::path::Path;

use sqlx::PgPool;
use sqlx::migrate::Migrator;

// Lets dtq use sqlx transactions in every program that depends on this crate.
dtq::driver!(sqlx::Postgres);

/// Returns `DATABASE_URL`, or else the URL of the database `service` on this machine.
pub fn url() -> String {
    std::env::var("DATABASE_URL").unwrap_or_else(|_| "postgres://localhost/service".into())
}

/// Connects, and applies the missing migrations and those of dtq. With sqlx's macros, `sqlx::migrate!` would embed them
/// in the program.
pub async fn migrate(url: &str) -> Result<PgPool, Box<dyn std::error::Error>> {
    let pool = PgPool::connect(url).await?;
    Migrator::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../migrations")).await?.run(&pool).await?;
    dtq::Client::connect(url)?.migrate().await?;
    Ok(pool)
}
