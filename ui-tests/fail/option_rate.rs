#[dtq::task(rate = 100)]
async fn a() {}
#[dtq::task(rate = "100")]
async fn b() {}
#[dtq::task(rate = "0/s")]
async fn c() {}
#[dtq::task(rate = "5/M")]
async fn d() {}
#[dtq::task(burst = 5)]
async fn e() {}
#[dtq::task(rate = "5/s", burst = 0)]
async fn f() {}
#[dtq::task(group = "all", rate = "60/m", group_rate = "5000/d", burst = 5000)]
async fn g() {}
#[dtq::task(rate = "60/m, burst 2", burst = 5)]
async fn h() {}

fn main() {}
