use dtq::prelude::*;

#[dtq::task(permanent_if = is_fatal)]
async fn declared(ctx: &Context, #[state] name: &String, order: u64) -> Result<(), TaskError>;

#[dtq::task]
async fn flows(flow: &Flow);

#[dtq::implement]
async fn nameless() {}

#[dtq::implement(flows)]
async fn bodiless();

#[dtq::implement(declared, max_attempts = 3)]
async fn with_options(#[arg(default)] order: u64) {
    let _ = order;
}

mod inner {
    #[dtq::implement(flows)]
    async fn flows() {}
}

fn main() {
    let _: Option<(Context, Flow)> = None;
}
