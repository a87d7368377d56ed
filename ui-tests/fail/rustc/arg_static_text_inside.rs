#[derive(serde::Serialize, serde::Deserialize)]
struct Order {
    id: u64,
    currency: &'static str,
}

#[dtq::task]
async fn charge(order: Order) {
    let _ = (order.id, order.currency);
}

fn main() {}
