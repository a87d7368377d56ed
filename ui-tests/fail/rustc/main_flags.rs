struct Flags;

#[dtq::main]
async fn main(_app: &mut dtq::App, _flags: Flags) {}
