//! Recurring tasks: two schedules are declared in code, and one is added at run time. The program lists the schedules,
//! runs one manually, and stops after a few runs.
//!
//! `cargo run --example schedules`

#![allow(clippy::print_stdout, reason = "the example prints its results")]

use std::time::Duration;

use dtq::prelude::*;
use dtq::{NewSchedule, Recurrence, Worker, WorkerConfig};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// The channel through which the tasks send their output to `main`.
type Said = UnboundedSender<String>;

/// Every worker of this program declares this schedule when it starts.
#[dtq::task(every = "2s")]
async fn sweep(ctx: &Context, #[state] said: &Said) {
    // The receiver may already have been dropped.
    let _ = said.send(format!("sweep: {}", ctx.task_id()));
}

/// Runs at 02:30 on weekdays. This example also runs it manually.
#[dtq::task(cron = "30 2 * * MON-FRI", tz = "Europe/Berlin")]
async fn nightly(#[state] said: &Said) {
    let _ = said.send("nightly: as if it were half past two".into());
}

#[dtq::task]
async fn greet(#[state] said: &Said, name: String) {
    let _ = said.send(format!("greet: hello, {name}"));
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Client::connect("sqlite::memory:")?;
    let (said, mut saying) = unbounded_channel::<String>();
    let mut app = App::new();
    app.state(said).only_registered().register::<sweep>().register::<nightly>().register::<greet>();
    let worker = Worker::new(client.clone(), app, WorkerConfig::new())?.start().await?;

    let recurrence = Recurrence::every(Duration::from_secs(3))?;
    let schedules = client.schedules().reason("an example");
    let id = schedules.add(NewSchedule::new("greet-ann", recurrence, &greet::enqueue("Ann".into()))?).await?;
    for _ in 0..4 {
        println!("{}", saying.recv().await.unwrap_or_default());
    }
    for schedule in schedules.list().await? {
        println!("- {schedule}");
    }
    schedules.run_now(&"default:nightly".parse()?).await?;
    schedules.remove(&id).await?;
    for _ in 0..2 {
        println!("{}", saying.recv().await.unwrap_or_default());
    }
    worker.stop().await;
    Ok(())
}
