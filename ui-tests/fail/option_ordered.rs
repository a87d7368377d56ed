#[dtq::task(ordered)]
async fn without_group() {}

#[dtq::task(group = "all", ordered = true)]
async fn with_value() {}

#[dtq::task(group = "all", ordered(on_dead_letter = "halt"))]
async fn misspelt() {}

#[dtq::task(group = "all", ordered, group_concurrency = 2)]
async fn concurrent() {}

#[dtq::task(group = "all", ordered, batch = 10)]
async fn batched(#[each] _numbers: Vec<u64>) {}

#[dtq::task(group = "all", ordered, debounce(key = "k", wait = "1s"))]
async fn debounced() {}

#[dtq::task(group = "all", ordered, unique(key = "k"))]
async fn replaced() {}

#[dtq::task(group = "all", ordered(on_dead_letter = "hold"), dead_letter = false)]
async fn holds_nothing() {}

fn main() {}
