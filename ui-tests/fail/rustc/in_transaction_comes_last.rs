use std::time::Duration;

use dtq::database::Transaction;

#[dtq::task]
async fn charge(_order: u64) {}

async fn awaited_too_early(tx: impl Transaction<()>) {
    charge::enqueue(17).await.unwrap().in_transaction(tx).await.unwrap();
}

async fn option_at_the_end(tx: impl Transaction<()>) {
    charge::enqueue(17).in_transaction(tx).delay(Duration::ZERO).await.unwrap();
}

fn main() {}
