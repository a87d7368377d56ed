//! The program of the tests of upgrades. They also build it with released commits, so it may use only the public API,
//! and the dependencies in `harness/upgrades/releases.rs`.
//!
//! It is a worker, unless `STAGE` names another job. `FOLDER` has its files `ledger` and `application.db`.
#![allow(clippy::expect_used, clippy::print_stdout, reason = "a test reads its output")]

mod describe;
mod stages;
mod tasks;
mod workflows;

use dtq::prelude::*;
use sqlx::SqlitePool;

dtq::driver!(sqlx::Sqlite);
dtq::driver!(sqlx::Postgres);

#[dtq::main]
async fn main(app: &mut App) -> anyhow::Result<()> {
    std::env::set_current_dir(std::env::var("FOLDER")?)?;
    let (client, database) = (Client::current()?, SqlitePool::connect("sqlite:application.db?mode=rwc").await?);
    app.outbox(database.clone());
    match std::env::var("STAGE").as_deref() {
        Err(_) => return Ok(()),
        Ok("fill") => {
            app.service("fill", async move |_| {
                stages::fill(&client, &database).await?;
                println!("the store is filled");
                std::future::pending::<anyhow::Result<()>>().await
            });
            return Ok(());
        }
        Ok("produce") => stages::produce(&client, &database).await?,
        Ok("describe") => describe::print(&client).await?,
        Ok("count") => println!("{} unfinished", client.queue("default").stats().await?.unfinished()),
        Ok("release") => stages::release(&client).await?,
        Ok("load") => stages::load().await?,
        Ok("million") => stages::million().await?,
        Ok(other) => anyhow::bail!("there is no stage {other}"),
    }
    database.close().await;
    std::process::exit(0)
}
