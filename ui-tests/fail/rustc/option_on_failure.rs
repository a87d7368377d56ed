use dtq::prelude::*;

#[dtq::task(on_failure = takes_a_number)]
async fn wrong_argument() {}

#[dtq::task]
async fn takes_a_number(_order: u64) {}

#[dtq::task(on_failure = alert)]
async fn not_its_handler() {}

#[dtq::task(queue = "high", on_failure = alert)]
async fn other_queue() {}

#[dtq::task]
async fn alert(_failed: FailedTask<other_queue>) {}

#[dtq::task(on_failure = unique_alert)]
async fn handler_with_key() {}

#[dtq::task(unique = "one")]
async fn unique_alert(_failed: FailedTask<handler_with_key>) {}

#[dtq::task(group = "all", ordered(on_dead_letter = "hold"))]
async fn holds() {}

#[dtq::task]
async fn awaits_holder(flow: &Flow) {
    let _ = flow.run(holds::enqueue()).await;
}

fn main() {}
