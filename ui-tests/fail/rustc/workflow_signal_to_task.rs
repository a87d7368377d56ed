use dtq::prelude::*;

const PAID: Signal<u32> = Signal::new("paid");

#[dtq::task(idempotency_key = "{order}")]
async fn charge(_order: u32) {}

async fn sends() -> Result<(), dtq::SignalError> {
    charge::by_key("17").signal(PAID, 5).await
}

fn main() {}
