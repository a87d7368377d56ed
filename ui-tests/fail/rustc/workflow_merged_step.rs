use dtq::prelude::*;

#[dtq::task(debounce(key = "{user}", wait = "10s"))]
async fn reindex(user: u64) {
    println!("{user}");
}

#[dtq::task(unique(key = "{user}"))]
async fn sync(user: u64) {
    println!("{user}");
}

#[dtq::task(unique)]
async fn remind(user: u64) {
    println!("{user}");
}

#[dtq::task]
async fn onboard(flow: &Flow, user: u64) -> Result<(), TaskError> {
    flow.run(reindex::enqueue(user)).await?;
    flow.run(sync::enqueue(user)).await?;
    flow.run_many(remind::enqueue_many([user])).await;
    // A detached task may be merged.
    flow.enqueue(reindex::enqueue(user));
    Ok(())
}

fn main() {}
