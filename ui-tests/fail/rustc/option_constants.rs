use std::time::Duration;

const LEVEL: u8 = 12;
const TEXT: &str = "1h";
const QUICK: dtq::TaskPolicy = dtq::policy!(max_attempts = 2, dead_letter = false);

#[dtq::task(priority = LEVEL)]
async fn out_of_range() {}

#[dtq::task(timeout = Duration::ZERO)]
async fn too_short() {}

#[dtq::task(ttl = TEXT, policy = LEVEL, queue = LEVEL)]
async fn other_types() {}

#[dtq::task(policy = QUICK)]
async fn workflow(_flow: &dtq::Flow) {}

#[dtq::task(policy = QUICK, group = "all", ordered(on_dead_letter = "hold"))]
async fn holds() {}

fn main() {}
