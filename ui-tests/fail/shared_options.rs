const OWN: dtq::TaskPolicy = dtq::policy!(unique, concurrency = 2, retries = 3, max_attempts = "many", max_crashes = 0);
const NAMELESS: dtq::QueueDef = dtq::queue!(concurrency = 0, burst = 3, workers = 1);
const INVALID: dtq::QueueDef = dtq::queue!(name = "a b", max_depth = 0);

#[dtq::task(batch(wait = "5s"), idempotency_key(keep = "7d"), debounce(key = "{row}", max_wait = "1m"))]
async fn advice_keeps_the_other_settings(#[each] row: Vec<u64>) {
    drop(row);
}

#[dtq::task(batch(size = 10, concurrency = 0))]
async fn no_batches(#[each] _row: Vec<u64>) {}

#[dtq::task(queue = INDEX.name)]
async fn only_the_name() {}
#[dtq::task(queue(name = "index", concurrency = 1))]
async fn inline_queue() {}
#[dtq::task(policy = PATIENT, policy = URGENT)]
async fn two_policies() {}

const UNKNOWN: dtq::TaskPolicy = dtq::policy!(colour = 1, timeout = None);

fn main() {
    let _ = (OWN, NAMELESS, INVALID, UNKNOWN);
}
