//! Keeps the loops of a worker running.

use std::future::Future;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use dtq_core::internal::boxed;
use dtq_core::internal::simulation::{self, in_process};
use futures_util::FutureExt;
use tokio::sync::oneshot;

/// Runs a loop until it returns. If it panics, logs an error and starts it again.
pub(crate) async fn supervise<F: Future<Output = ()> + Send>(name: &'static str, mut start: impl FnMut() -> F) {
    const PAUSE: Duration = Duration::from_millis(500);
    while catch_panic(name, boxed(start())).await.is_none() {
        tokio::time::sleep(PAUSE).await;
    }
}

/// Runs a part of the named loop. If it panics, logs an error and returns `None`. A loop that has work waiting in
/// memory wraps each batch in this, because a restart would drop that work.
pub(crate) async fn catch_panic<T>(name: &'static str, part: impl Future<Output = T>) -> Option<T> {
    let output = AssertUnwindSafe(part).catch_unwind().await.ok();
    if output.is_none() {
        // The cause may be the program's log subscriber, which would panic again.
        let _ = catch_unwind(|| tracing::error!(name, "worker loop recovered from a panic; please report this bug"));
    }
    output
}

/// Runs a future in a thread with its own runtime. Handlers that block the main runtime do not delay it. The returned
/// receiver resolves when the thread has ended. In a simulation, the future runs as a Tokio task instead.
pub(crate) fn on_own_thread(
    name: &str,
    future: impl Future<Output = ()> + Send + 'static,
) -> io::Result<oneshot::Receiver<()>> {
    let (ended, when_ended) = oneshot::channel();
    let future = boxed(future).map(|()| {
        // The receiver may be dropped.
        let _ = ended.send(());
    });

    if simulation::is_active() {
        tokio::spawn(in_process(future));
    } else {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name(name.into()).spawn(move || runtime.block_on(future))?;
    }
    Ok(when_ended)
}
