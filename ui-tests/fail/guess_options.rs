#![allow(unused_variables)]
#[dtq::task(concurrency = 3, concurrency_key = "{tenant}")]
async fn sync(tenant: u64) {}

#[dtq::task(rate = "10/s", rate_limit_key = "{tenant}")]
async fn call(tenant: u64) {}

#[dtq::task(retries = 3, retry_if = is_transient, countdown = 5, bind = true, acks_late = true)]
async fn charge() {}

#[dtq::task(unique = true)]
async fn index(page: u64) {}

#[dtq::task(unique = false, key = "{page}", workflow)]
async fn crawl(page: u64) {}

fn main() {}
