#[dtq::task]
async fn charge(order: u64, order: String) {
    let _ = order;
}

fn main() {
    drop(charge::enqueue(1, String::new()));
}
