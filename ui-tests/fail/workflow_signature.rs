#[dtq::task]
async fn fulfill(_flow: &dtq::Flow, _order: &str) {}

// The call causes no second error.
fn main() {
    drop(fulfill::enqueue("o17"));
}
