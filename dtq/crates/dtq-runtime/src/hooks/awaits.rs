//! Drops the future of an attempt at a chosen `.await`.
//!
//! The task macro marks each `.await` in the function itself. Those in the functions that it calls show only as
//! suspensions.

use std::future::poll_fn;
use std::panic::Location;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use dtq_core::internal::lock;

/// When an attempt is dropped, relative to an `.await`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Moment {
    Before,
    /// The attempt was suspended, and has just been woken. What it waited for has then happened, and cannot race with
    /// the next attempt.
    During,
    After,
}

/// A place at which an attempt can be dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Place {
    pub(crate) moment: Moment,
    /// `None` for a suspension outside of the marked code, such as in middleware.
    pub(crate) location: Option<&'static Location<'static>>,
    /// True while the work of `Context::once` runs.
    pub(crate) is_inside_once: bool,
}

tokio::task_local! {
    static ATTEMPT: Arc<Attempt>;
}

struct Attempt {
    is_chosen: Box<dyn Fn(Place) -> bool + Send + Sync>,
    is_stopped: AtomicBool,
    /// The innermost marked `.await` that was pending in the latest poll.
    suspended_at: Mutex<Option<&'static Location<'static>>>,
    /// Each running work of `Context::once` owns a clone, so the reference count shows whether any is running.
    once: Arc<()>,
}

impl Attempt {
    fn stops_at(&self, moment: Moment, location: Option<&'static Location<'static>>) -> bool {
        let place = Place { moment, location, is_inside_once: Arc::strong_count(&self.once) > 1 };
        let stops = self.is_stopped.load(Relaxed) || (self.is_chosen)(place);
        self.is_stopped.store(stops, Relaxed);
        stops
    }
}

/// Runs a future, and calls `is_chosen` for each place that it reaches. If that returns true, it drops the future and
/// returns `None`.
pub(crate) async fn run_until<F: Future>(
    future: F,
    is_chosen: impl Fn(Place) -> bool + Send + Sync + 'static,
) -> Option<F::Output> {
    let attempt = Arc::new(Attempt {
        is_chosen: Box::new(is_chosen),
        is_stopped: false.into(),
        suspended_at: Mutex::default(),
        once: Arc::default(),
    });
    let mut future = pin!(ATTEMPT.scope(attempt.clone(), future));
    let mut was_suspended = false;
    poll_fn(|cx| {
        if was_suspended && attempt.stops_at(Moment::During, lock(&attempt.suspended_at).take()) {
            return Poll::Ready(None);
        }
        was_suspended = true;
        let polled = future.as_mut().poll(cx);
        if attempt.is_stopped.load(Relaxed) { Poll::Ready(None) } else { polled.map(Some) }
    })
    .await
}

/// Runs the work of `Context::once`. A worker can crash before it stores the result, so the attempt is suspended there.
pub(crate) async fn inside_once<F: Future>(work: F) -> F::Output {
    let inside = ATTEMPT.try_with(|attempt| attempt.once.clone());
    let result = work.await;
    if inside.is_ok() {
        tokio::task::yield_now().await;
    }
    result
}

/// Marks an `.await`. Every type has the method, so that the compiler reports a value that is not a future as it
/// usually does.
pub trait MarkAwait: Sized {
    /// Returns the value with the location of the caller.
    #[track_caller]
    fn __dtq_mark(self) -> Marked<Self> {
        Marked(self, Location::caller())
    }
}

impl<T> MarkAwait for T {}

/// A value that is about to be awaited.
pub struct Marked<T>(T, &'static Location<'static>);

impl<T: IntoFuture> IntoFuture for Marked<T> {
    type Output = T::Output;
    type IntoFuture = MarkedFuture<T::IntoFuture>;

    fn into_future(self) -> Self::IntoFuture {
        MarkedFuture { future: self.0.into_future(), location: self.1, has_started: false }
    }
}

pin_project_lite::pin_project! {
    /// The future of a marked `.await`. Once its attempt is stopped, it stays pending until [`run_until`] drops it.
    pub struct MarkedFuture<F> {
        #[pin]
        future: F,
        location: &'static Location<'static>,
        has_started: bool,
    }
}

impl<F: Future> Future for MarkedFuture<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        if stops_before_poll(this.location, std::mem::replace(this.has_started, true)) {
            return Poll::Pending;
        }
        let polled = this.future.poll(cx);
        if stops_after_poll(this.location, polled.is_ready()) { Poll::Pending } else { polled }
    }
}

fn stops_before_poll(location: &'static Location<'static>, has_started: bool) -> bool {
    let Ok(attempt) = ATTEMPT.try_get() else { return false };
    if has_started { attempt.is_stopped.load(Relaxed) } else { attempt.stops_at(Moment::Before, Some(location)) }
}

fn stops_after_poll(location: &'static Location<'static>, is_ready: bool) -> bool {
    let Ok(attempt) = ATTEMPT.try_get() else { return false };
    if is_ready {
        return attempt.stops_at(Moment::After, Some(location));
    }
    lock(&attempt.suspended_at).get_or_insert(location);
    false
}
