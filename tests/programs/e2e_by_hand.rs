//! A worker program that registers its tasks by hand, and ignores the tasks that the linker collected.

use std::time::Duration;

use dtq::prelude::*;

/// Registered by hand and by the linker: it counts once.
#[dtq::task]
async fn by_hand(n: u64) -> u64 {
    n
}

/// Only collected by the linker.
#[dtq::task]
async fn left_aside() {}

#[dtq::main]
async fn main(app: &mut App) -> Result<(), TaskError> {
    app.register::<by_hand>();
    if std::env::var_os("E2E_SET_UP_WAITS").is_some() {
        let handle = by_hand::enqueue(1).await?;
        handle.result(Duration::MAX).await?;
    }
    if std::env::var_os("E2E_ONLY_REGISTERED").is_some() {
        app.only_registered();
    }
    Ok(())
}
