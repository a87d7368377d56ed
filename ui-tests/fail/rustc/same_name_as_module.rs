mod charge {
    #[dtq::task]
    pub async fn charge(order: u64) {
        let _ = order;
    }
}
pub use charge::charge;

fn main() {
    drop(charge::enqueue(17));
}
