use dtq::prelude::*;

#[dtq::task(inline, queue = "high", concurrency = 2)]
async fn limited() {}

#[dtq::task(inline)]
fn blocking() {}

#[dtq::task(inline)]
async fn child(_flow: &Flow) {}

#[dtq::task(inline = true)]
async fn with_value() {}

fn main() {}
