//! Hides the types of large futures, to shorten release builds.
//!
//! The compiler copies the code of an `async fn`, with all that it awaits, into each codegen unit that polls or drops
//! it. Every combinator such as `timeout` or `spawn` adds such places. Behind these functions, the code is generated
//! once.

use futures_util::future::{BoxFuture, LocalBoxFuture, join_all};

/// Boxes a future. Unlike `Box::pin`, this does not copy its code into the caller's unit.
#[inline(never)]
pub fn boxed<'a, T>(future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(future)
}

/// Like [`boxed`], for a future that is not `Send`.
#[inline(never)]
pub fn boxed_local<'a, T>(future: impl Future<Output = T> + 'a) -> LocalBoxFuture<'a, T> {
    Box::pin(future)
}

/// Runs futures concurrently, and returns their outputs in order. All calls with one type of output share their code.
pub fn join_boxed<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item: Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    boxed(join_all(Vec::from_iter(futures.into_iter().map(boxed))))
}
