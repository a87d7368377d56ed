//! A program that only enqueues.

#[dtq::task]
async fn noted() {}

#[tokio::main]
async fn main() -> Result<(), dtq::EnqueueError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    noted::enqueue().await?;
    noted::enqueue().await?;
    Ok(())
}
