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

const LLM: dtq::QueueDef = dtq::queue!(name = "llm", group_concurrency = 3);

#[dtq::task(queue = LLM, group = "all", rate = "1/s")]
async fn has_its_own_limit() {}

#[dtq::task(queue = LLM, group = "all", batch(size = 10, wait = "1s"))]
async fn collects(#[each] _texts: Vec<String>) {}

fn main() {}
