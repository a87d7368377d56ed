use dtq::prelude::*;

#[dtq::task(max_crashes = 2, max_attempts = 3, concurrency = 2)]
async fn fulfill(flow: &Flow, #[state] name: &String, ctx: &Context) {
    let _ = (flow, name, ctx);
}

#[dtq::task]
fn plain(flow: &Flow) {
    let _ = flow;
}

fn main() {}
