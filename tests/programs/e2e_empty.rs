//! A worker program without tasks. It must report that.

#[dtq::main]
async fn main() {}
