//! The worker of the `agent` example.

mod tasks;

#[dtq::main]
async fn main() {}
