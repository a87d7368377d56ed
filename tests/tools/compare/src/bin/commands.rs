//! dtq's command line, for timing its commands.

#[dtq::main]
async fn main() {}
