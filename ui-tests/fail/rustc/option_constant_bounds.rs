const HOUR: std::time::Duration = std::time::Duration::from_secs(3600);

#[dtq::task(debounce(wait = HOUR, max_wait = "1s"))]
async fn debounced() {}

#[dtq::task(backoff = exponential(base = HOUR, cap = "1s"))]
async fn capped() {}

fn main() {}
