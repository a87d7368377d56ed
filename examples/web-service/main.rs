//! A photo service: people upload photos, and get an email when the thumbnails are ready. The web server and a worker
//! run in one process.
//!
//! `cargo run --example web-service --features web`. Set `DTQ_URL=redis://127.0.0.1:6379` to run it on Redis.
//! Run `web-service-worker` to add more workers.

#![allow(clippy::print_stdout, reason = "the program prints its address")]

mod tasks;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests;
mod web;

use anyhow::Context as _;
use dtq::prelude::*;
use dtq::{Worker, WorkerConfig};
use tasks::Album;
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let album = Album::open("photos")?;
    let address = std::env::var("ADDRESS").unwrap_or_else(|_| "127.0.0.1:3000".into());
    let listener = TcpListener::bind(&address).await;
    let listener = listener.with_context(|| format!("cannot listen on {address}; set ADDRESS to another address"))?;

    // Remove this worker to run tasks only in `web-service-worker`.
    let mut app = App::new();
    app.state(album.clone());
    let worker = Worker::new(Client::current()?, app, WorkerConfig::new())?.start().await?;

    let address = listener.local_addr()?;
    println!("The photo service is listening on http://{address}. To upload a photo:");
    println!("curl --data-binary @examples/web-service/sample.jpg 'http://{address}/photos?email=ada@example.org'");
    axum::serve(listener, web::router(album)).with_graceful_shutdown(dtq::shutdown_signal()).await?;
    worker.stop().await;
    Ok(())
}
