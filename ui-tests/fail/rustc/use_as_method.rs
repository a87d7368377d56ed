#[dtq::task]
async fn charge(order: u64) {
    let _ = order;
}

async fn checkout() {
    charge.enqueue(17).await;
    charge::delay(17).await;
}

fn main() {
    drop(checkout());
}
