use dtq::prelude::*;

#[dtq::task]
async fn charge(order: u64) -> String {
    order.to_string()
}

async fn checkout() -> Result<String, Box<dyn std::error::Error>> {
    let handle = charge::enqueue(17).await?;
    Ok(handle.await?)
}

async fn in_time(handle: Handle<String>) {
    tokio::spawn(handle);
}

fn main() {
    drop(checkout());
}
