//! Stops an attempt at a chosen `.await`, where it uses a `Fake`, or after a statement or a call to dtq.
//!
//! The task macro marks each `.await` in the function itself. Those in the functions that it calls show only as
//! suspensions, and not at all if the reply is quick. At an `.await`, the attempt's future is dropped. The other places
//! are synchronous, so they unwind the stack.

use std::any::type_name;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, Location, resume_unwind};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::thread;

use dtq_core::internal::lock;
use futures_util::FutureExt;

/// When an attempt is stopped, relative to a [`Site`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Moment {
    Before,
    /// The attempt was suspended, and has just been woken. What it waited for has then happened, and cannot race with
    /// the next attempt.
    During,
    After,
}

/// What an attempt does at a place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Site {
    /// A marked `.await`, with the name of the awaited type.
    Await {
        future: &'static str,
    },
    Suspension,
    /// A SQL statement that sqlx has reported, with its first words.
    Statement(&'static str),
    /// A call to dtq, with the words that follow "after" in its description.
    Call(&'static str),
    Fake,
    /// The attempt has been stopped already, so this place is only reported.
    FakeInDestructor,
}

/// A place at which an attempt can be stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Place {
    pub(crate) moment: Moment,
    pub(crate) site: Site,
    /// `None` for a statement, a call, or a suspension outside of the marked code, such as in middleware.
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
    /// True once its future is no longer polled, and only destructors can run.
    is_dropped: AtomicBool,
    /// See [`effect_flag`].
    is_effect_read: Arc<AtomicBool>,
    /// The innermost marked `.await` that was pending in the latest poll.
    suspended_at: Mutex<Option<&'static Location<'static>>>,
    /// Each running work of `Context::once` owns a clone, so the reference count shows whether any is running.
    once: Arc<()>,
}

impl Attempt {
    fn new(is_effect_read: Arc<AtomicBool>, is_chosen: impl Fn(Place) -> bool + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            is_chosen: Box::new(is_chosen),
            is_stopped: false.into(),
            is_dropped: false.into(),
            is_effect_read,
            suspended_at: Mutex::default(),
            once: Arc::default(),
        })
    }

    fn place(&self, moment: Moment, site: Site, location: Option<&'static Location<'static>>) -> Place {
        Place { moment, site, location, is_inside_once: Arc::strong_count(&self.once) > 1 }
    }

    fn stops_at(&self, moment: Moment, site: Site, location: Option<&'static Location<'static>>) -> bool {
        let place = self.place(moment, site, location);
        let stops = self.is_stopped.load(Relaxed) || (self.is_chosen)(place);
        self.is_stopped.store(stops, Relaxed);
        stops
    }

    fn unwind_if_stopped_at(&self, moment: Moment, site: Site, location: Option<&'static Location<'static>>) {
        let is_in_destructor = thread::panicking() || self.is_dropped.load(Relaxed);
        if !is_in_destructor && self.stops_at(moment, site, location) {
            // Unlike `panic!`, this prints nothing.
            resume_unwind(Box::new("the test has interrupted this attempt"));
        }
    }
}

/// Runs the future of an attempt, and calls `is_chosen` for each place that it reaches. If that returns true, it stops
/// the attempt and returns `None`.
pub(crate) async fn run_until<F: Future>(
    future: F,
    is_plain_function: bool,
    is_effect_read: Arc<AtomicBool>,
    is_chosen: impl Fn(Place) -> bool + Send + Sync + 'static,
) -> Option<F::Output> {
    let attempt = Attempt::new(is_effect_read, is_chosen);
    let future = pin!(ATTEMPT.scope(attempt.clone(), AssertUnwindSafe(future).catch_unwind()));
    // Declared after the future, so that it is dropped first, even if a timeout drops this function.
    let _dropping = SetOnDrop(&attempt.is_dropped);
    // Dropping the future of a plain function would not stop its thread.
    let ended = if is_plain_function { future.await } else { poll_until_stopped(&attempt, future).await? };
    if attempt.is_stopped.load(Relaxed) { None } else { Some(ended.unwrap_or_else(|panic| resume_unwind(panic))) }
}

/// Runs an attempt that is never stopped. A `Fake` can still tell it from the test.
pub(crate) async fn run_undisturbed<F: Future>(future: F) -> F::Output {
    ATTEMPT.scope(Attempt::new(Arc::default(), |_| false), future).await
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

async fn poll_until_stopped<F: Future>(attempt: &Attempt, mut future: Pin<&mut F>) -> Option<F::Output> {
    let mut was_suspended = false;
    poll_fn(|cx| {
        if was_suspended && attempt.stops_at(Moment::During, Site::Suspension, lock(&attempt.suspended_at).take()) {
            return Poll::Ready(None);
        }
        was_suspended = true;
        let polled = future.as_mut().poll(cx);
        if attempt.is_stopped.load(Relaxed) { Poll::Ready(None) } else { polled.map(Some) }
    })
    .await
}

/// Reports the use of a `Fake`, and unwinds if the attempt stops there.
pub(crate) fn reach_fake(moment: Moment, location: &'static Location<'static>) {
    let Ok(attempt) = ATTEMPT.try_get() else { return };
    attempt.unwind_if_stopped_at(moment, Site::Fake, Some(location));
    // Only a new lock counts. The unwinding also releases those that the task holds.
    if attempt.is_stopped.load(Relaxed) && moment == Moment::Before {
        (attempt.is_chosen)(attempt.place(moment, Site::FakeInDestructor, Some(location)));
    }
}

/// Reports the end of a statement or a call, and unwinds if the attempt stops there.
pub(crate) fn reach_end_of(site: Site) {
    if let Ok(attempt) = ATTEMPT.try_get() {
        attempt.unwind_if_stopped_at(Moment::After, site, None);
    }
}

/// Returns the flag to set when the test reads what the current attempt has written, or `None` outside of an attempt.
pub(crate) fn effect_flag() -> Option<Arc<AtomicBool>> {
    ATTEMPT.try_with(|attempt| attempt.is_effect_read.clone()).ok()
}

/// Lets a function stay part of the current attempt on another thread.
pub(crate) fn propagate<R>(function: impl FnOnce() -> R) -> impl FnOnce() -> R {
    let attempt = ATTEMPT.try_get();
    move || match attempt {
        Ok(attempt) => ATTEMPT.sync_scope(attempt, function),
        Err(_) => function(),
    }
}

/// Runs the work of `Context::once`. A worker can crash before it stores the result, so the attempt can stop there.
pub(crate) async fn inside_once<F: Future>(work: F) -> F::Output {
    let _inside = ATTEMPT.try_with(|attempt| attempt.once.clone());
    let result = work.await;
    reach_end_of(Site::Call("the work of `ctx.once`"));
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
        let site = Site::Await { future: type_name::<T>() };
        MarkedFuture { future: self.0.into_future(), site, location: self.1, has_started: false }
    }
}

pin_project_lite::pin_project! {
    /// The future of a marked `.await`. Once its attempt is stopped, it stays pending until [`run_until`] drops it.
    pub struct MarkedFuture<F> {
        #[pin]
        future: F,
        site: Site,
        location: &'static Location<'static>,
        has_started: bool,
    }
}

impl<F: Future> Future for MarkedFuture<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        if stops_before_poll(*this.site, this.location, std::mem::replace(this.has_started, true)) {
            return Poll::Pending;
        }
        let polled = this.future.poll(cx);
        if stops_after_poll(*this.site, this.location, polled.is_ready()) { Poll::Pending } else { polled }
    }
}

fn stops_before_poll(site: Site, location: &'static Location<'static>, has_started: bool) -> bool {
    let Ok(attempt) = ATTEMPT.try_get() else { return false };
    if has_started { attempt.is_stopped.load(Relaxed) } else { attempt.stops_at(Moment::Before, site, Some(location)) }
}

fn stops_after_poll(site: Site, location: &'static Location<'static>, is_ready: bool) -> bool {
    let Ok(attempt) = ATTEMPT.try_get() else { return false };
    if is_ready {
        return attempt.stops_at(Moment::After, site, Some(location));
    }
    lock(&attempt.suspended_at).get_or_insert(location);
    false
}
