use std::time::{Duration, SystemTime};

mod rand {
    pub fn random<T: Default>() -> T {
        T::default()
    }
}

#[dtq::task]
async fn ship(_order: u64) {}

#[dtq::task]
async fn fulfill(flow: &dtq::Flow) -> Result<(), dtq::TaskError> {
    flow.log(format!("{:?}", SystemTime::now()));
    tokio::time::sleep(Duration::ZERO).await;
    tokio::time::timeout(Duration::ZERO, flow.run(ship::enqueue(1))).await??;
    tokio::spawn(async {});
    let order = rand::random::<u64>();
    ship::enqueue(order).priority(9).await?;
    ship::enqueue_many([order]).await?;
    tokio::try_join!(ship::enqueue(2))?;

    // These are fine.
    dtq::select! { _ = flow.run(ship::enqueue(3)) => flow.enqueue(ship::enqueue(4)) }
    let timeout = Duration::from_secs(dtq::allow_nondeterminism!(rand::random()));
    flow.sleep(timeout).await;
    flow.enqueue(ship::enqueue(order).at(flow.now()));
    Ok(flow.run(ship::enqueue(order).timeout(timeout)).await?)
}

fn main() {}
