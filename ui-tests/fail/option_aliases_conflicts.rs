#[dtq::task(aliases = ["old"], idempotency_key = "{n}")]
async fn with_idempotency_key(_n: u8) {}
#[dtq::task(aliases = ["old"], unique)]
async fn with_unique(_n: u8) {}
#[dtq::task(aliases = ["old"], debounce(key = "{n}", wait = "1s"))]
async fn with_debounce(_n: u8) {}
#[dtq::task(aliases = ["old"], concurrency = 1)]
async fn with_concurrency() {}
#[dtq::task(aliases = ["old"], rate = "1/s")]
async fn with_rate() {}
#[dtq::task(aliases = ["old"], group = "{n}", group_concurrency = 1)]
async fn with_group_concurrency(_n: u8) {}
#[dtq::task(aliases = ["old"], group = "{n}", group_rate = "1/s")]
async fn with_group_rate(_n: u8) {}
#[dtq::task(aliases = ["old"], group = "{n}", ordered)]
async fn with_ordered(_n: u8) {}
#[dtq::task(aliases = ["old"], cron = "0 * * * *")]
async fn with_cron() {}
#[dtq::task(aliases = ["old"], every = "1h")]
async fn with_every() {}
#[dtq::task(aliases = ["old"], batch(size = 2, concurrency = 1))]
async fn with_batch(#[each] _all: Vec<u8>) {}

fn main() {}
