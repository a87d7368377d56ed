#[dtq::task(group = "{tenat}")]
async fn a(tenant: u64) {}
#[dtq::task(group_concurrency = 3)]
async fn b() {}
#[dtq::task(group = "{tenant}", group_rate = "5")]
async fn c(tenant: u64) {}
#[dtq::task(group = "nightly", every = "1h")]
async fn d() {}
#[dtq::task(group = "{tenant}")]
async fn e(flow: &dtq::Flow, tenant: u64) {}

fn main() {}
