#[dtq::task]
async fn charge(order: u64) {
    let _ = order;
}

async fn checkout(orders: Vec<u64>) {
    let _ = charge::enqueue_many(&orders).await;
}

fn main() {}
