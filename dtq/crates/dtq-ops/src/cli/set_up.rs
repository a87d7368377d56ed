//! The set-up function under `#[dtq::main]`.

use std::future::Future;
use std::pin::{Pin, pin};
use std::time::Duration;

use dtq_core::types::task_error::BoxError;
use dtq_runtime::task::set_up_result::SetUpValue;
use dtq_runtime::worker::app::App;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, dispatcher};

use super::settings::install_logging;

/// The future of the set-up function.
pub type SetUp<'a> = Pin<Box<dyn Future<Output = Result<SetUpValue, BoxError>> + 'a>>;

/// The set-up function. It is boxed, because each program would otherwise compile its own copy of the command line and
/// the worker.
pub(super) type SetUpFn<'f> = Box<dyn for<'a> FnOnce(&'a mut App) -> SetUp<'a> + 'f>;

/// How long the set-up function may run before a warning is logged.
const SLOW_SET_UP: Duration = Duration::from_secs(5);

/// Runs the set-up function. Then `logging` becomes the program's `tracing` subscriber, unless the function has
/// installed one.
pub(super) async fn run(set_up: SetUp<'_>, logging: Dispatch) -> Result<SetUpValue, BoxError> {
    let mut set_up = pin!(warn_if_long(set_up));
    let done = std::future::poll_fn(|cx| {
        // A global subscriber cannot be replaced, so `logging` is not one yet.
        let has_own = dispatcher::get_default(|current| !current.is::<NoSubscriber>());
        if has_own { set_up.as_mut().poll(cx) } else { dispatcher::with_default(&logging, || set_up.as_mut().poll(cx)) }
    });
    let done = done.await;
    install_logging(logging);
    done
}

/// Logs a warning when the set-up function delays the worker.
async fn warn_if_long(mut set_up: SetUp<'_>) -> Result<SetUpValue, BoxError> {
    if let Ok(done) = tokio::time::timeout(SLOW_SET_UP, &mut set_up).await {
        return done;
    }
    tracing::warn!(
        after = ?SLOW_SET_UP,
        "the set-up function is still running, and the worker starts when it returns. Do not wait for results there, \
         and start long-running work with `app.service(\"name\", |shutdown| async {{ .. }})`"
    );
    set_up.await
}
