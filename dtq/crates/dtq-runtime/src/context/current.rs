//! The context of the attempt that is running, for code that has no `Context` parameter.
//!
//! Unlike the current client, it cannot be passed on to a spawned future, which may outlive the attempt.

use tokio::task::futures::TaskLocalFuture;

use super::Context;

tokio::task_local! {
    static CURRENT: Context;
}

/// Returns the context, if the caller is a task function or its middleware.
pub(crate) fn get() -> Option<Context> {
    CURRENT.try_with(Context::clone).ok()
}

pub(crate) fn scope<F: Future>(ctx: Context, future: F) -> TaskLocalFuture<Context, F> {
    CURRENT.scope(ctx, future)
}

/// Lets a function keep the current context on another thread.
pub(crate) fn propagate<R>(function: impl FnOnce() -> R) -> impl FnOnce() -> R {
    let current = get();
    move || match current {
        Some(ctx) => CURRENT.sync_scope(ctx, function),
        None => function(),
    }
}
