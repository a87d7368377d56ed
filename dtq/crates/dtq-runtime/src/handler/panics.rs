//! Catches panics of handlers and reports them with message and location.

use std::any::Any;
use std::cell::RefCell;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

use dtq_core::types::{ErrorKind, Failure};
use futures_util::FutureExt;

use crate::task::outcome::AttemptOutcome;

thread_local! {
    /// The location of this thread's latest panic. A panic is caught on the thread on which it happened.
    static LOCATION: RefCell<Option<String>> = const { RefCell::new(None) };
}

tokio::task_local! {
    /// True while panics must not be printed, because their messages are not redacted yet.
    static IS_SILENT: bool;
}

/// Installs a panic hook that stores the location of a panic. It then calls the previous hook, unless the panic is
/// silent.
pub(crate) fn install_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let location = info.location().map(ToString::to_string);
            // A thread that is shutting down cannot store the location. The error then has no location.
            let _ = LOCATION.try_with(|slot| slot.replace(location));
            if !is_silent() {
                previous(info);
            }
        }));
    });
}

/// Returns true if a panic of the caller would not be printed.
pub(crate) fn is_silent() -> bool {
    IS_SILENT.try_get().unwrap_or(false)
}

/// Calls a function without printing its panics.
pub(crate) fn silently<R>(function: impl FnOnce() -> R) -> R {
    IS_SILENT.sync_scope(true, function)
}

/// Calls a function whose panics are not printed if `is_silent` is true.
pub(crate) fn silent_if<R>(is_silent: bool, function: impl FnOnce() -> R) -> R {
    if is_silent { silently(function) } else { function() }
}

/// Awaits a future. A panic in it becomes a failed attempt.
// This function and the next one are not `async fn`, because the future would then be stored twice.
pub(crate) fn catch<T>(future: impl Future<Output = T>) -> impl Future<Output = Result<T, AttemptOutcome>> {
    AssertUnwindSafe(future).catch_unwind().map(|caught| caught.map_err(panicked))
}

/// Starts and awaits a handler. A panic in it becomes a failed attempt.
pub(crate) fn catch_handler<F: Future<Output = AttemptOutcome>>(
    handler: impl FnOnce() -> F,
) -> impl Future<Output = AttemptOutcome> {
    catch(async { handler().await }).map(|ended| ended.unwrap_or_else(|panicked| panicked))
}

/// Calls a function. A panic in it becomes a failed attempt.
pub(crate) fn catch_sync(function: impl FnOnce() -> AttemptOutcome) -> AttemptOutcome {
    catch_unwind(AssertUnwindSafe(function)).unwrap_or_else(panicked)
}

/// Returns the message of a panic.
pub fn message(payload: &(dyn Any + Send)) -> &str {
    if let Some(literal) = payload.downcast_ref::<&str>() {
        literal
    } else if let Some(formatted) = payload.downcast_ref::<String>() {
        formatted
    } else {
        "the panic payload is not a string"
    }
}

fn panicked(payload: Box<dyn Any + Send>) -> AttemptOutcome {
    let message = message(&*payload).to_owned();
    // Dropping the payload runs user code, which may panic again outside of `catch_unwind`. The payload is therefore
    // leaked.
    std::mem::forget(payload);
    let location = LOCATION.take().map(|location| format!(" at {location}")).unwrap_or_default();
    AttemptOutcome::Retry {
        after: None,
        failure: Failure::new(ErrorKind::Panic, format!("panicked{location}: {message}")),
    }
}
