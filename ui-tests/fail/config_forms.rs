#[dtq::config]
async fn waits(_config: &mut dtq::Config) {}

#[dtq::config]
fn takes_nothing() {}

fn main() {}
