//! The deployed version of a program, for tests of a rolling deployment. `e2e_version_2` is the next one.

use dtq::prelude::*;

/// Gets a new argument.
#[dtq::task]
async fn greet(name: String) -> String {
    format!("1: hello {name}")
}

/// Gets a new argument that stored tasks lack.
#[dtq::task]
async fn weigh(grams: u64) -> u64 {
    grams
}

/// Is renamed.
#[dtq::task]
async fn old_name(n: u64) -> u64 {
    n
}

/// Loses an argument.
#[dtq::task]
async fn shrink(photo: u64, #[arg(default)] quality: u8) -> String {
    format!("1: {photo} at {quality}")
}

/// Gets a new step. One of its steps is renamed, and the arguments of the others change.
#[dtq::task]
async fn journey(flow: &Flow, photo: u64) -> Result<u64, TaskError> {
    let small = flow.run(shrink::enqueue(photo, 7));
    flow.run(greet::enqueue("you".into())).await?;
    small.await?;
    flow.signal(Signal::<()>::new("go")).await;
    Ok(flow.run(old_name::enqueue(photo)).await?)
}

/// Its argument gets another name, which changes its key.
#[dtq::task(unique)]
async fn index(_page: u64) {}

/// Gets another template.
#[dtq::task(idempotency_key = "order-{order}")]
async fn bill(_order: u64) {}

/// Gets another variant.
#[derive(serde::Serialize, serde::Deserialize)]
enum Format {
    Png,
}

#[dtq::task(max_attempts = 1)]
async fn convert(_format: Format) {}

#[dtq::task(batch(size = 10, wait = "10ms"))]
async fn convert_all(#[each] _format: Vec<Format>) {}

#[dtq::task]
async fn publish(_flow: &Flow, _format: Format) {}

#[dtq::main]
async fn main() {}
