#[dtq::task(every = "1h", aliases = ["tidy"])]
async fn clean_up() {}

fn main() {}
