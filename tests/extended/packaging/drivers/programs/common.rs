//! What the programs of all drivers share.
#![allow(dead_code, reason = "a program may have only some of the drivers")]

use std::time::Duration;

use dtq::outbox::Database;
use dtq::prelude::*;
use dtq::{Worker, WorkerConfig};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

pub type Result<T = ()> = std::result::Result<T, dtq::BoxError>;

pub const KEEP: Duration = Duration::from_secs(60);

#[dtq::task]
pub async fn note(#[state] notes: &UnboundedSender<String>, text: String) {
    notes.send(text).unwrap();
}

pub fn variable(name: &str) -> String {
    std::env::var(name).unwrap()
}

pub fn sqlite_path() -> String {
    variable("SQLITE").trim_start_matches("sqlite://").split('?').next().unwrap().to_owned()
}

/// Runs a worker with a relay, and prints the text of the first task that runs. That shows a row that was not rolled
/// back.
pub async fn print_first_note<M: 'static>(pool: impl Database<M>) -> Result {
    let (sender, mut notes) = unbounded_channel::<String>();
    let mut app = App::new();
    app.state(sender).outbox(pool);
    let client = Client::connect(&variable("STORE"))?;
    let worker = Worker::new(client.clone(), app, WorkerConfig::new().concurrency(1))?.start().await?;

    let works = async {
        println!("{}", notes.recv().await.unwrap());
        // The relay also counts its rows through the driver.
        while !client.relays().await?.iter().any(|relay| relay.backlog.is_some() && relay.database_problem.is_none()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Result::Ok(())
    };
    tokio::time::timeout(KEEP, works).await??;
    worker.stop().await;
    Ok(())
}

/// A task that does not start by itself.
pub fn later() -> dtq::Call<note> {
    note::enqueue("later".into()).delay(10 * KEEP)
}

/// Runs a task with the store in its own database. It must enqueue [`later`] on a plain connection. Then it must cancel
/// that task in a transaction, and complete with its id.
pub async fn run_in_own_database<T: dtq::Task<Output = TaskId>>(call: dtq::Call<T>) -> Result {
    let client = Client::connect(&variable("POSTGRES"))?;
    let mut app = App::new();
    app.state(unbounded_channel::<String>().0);
    let worker = Worker::new(client.clone(), app, WorkerConfig::new())?.start().await?;
    let cancelled = call.max_attempts(1).on(&client).await?.result(KEEP).await?;
    assert_eq!(client.get(&cancelled).await?.unwrap().status, dtq::types::Status::Cancelled);
    worker.stop().await;
    Ok(())
}
