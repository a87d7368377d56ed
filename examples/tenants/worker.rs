//! The worker of the `tenants` example. It serves the queues of both plans.

mod tasks;

#[dtq::main]
async fn main() {}
