//! The state of a fake service, at which a test can interrupt a task.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::panic::Location;
use std::sync::{Arc, Mutex, MutexGuard};

use dtq_core::internal::lock;

use crate::hooks::awaits::{self, Moment};

thread_local! {
    /// How many fakes this thread has locked. Only the outermost lock has points of interruption.
    static LOCKED: Cell<usize> = const { Cell::new(0) };
}

/// The state of a fake service, to use in place of `Arc<Mutex<T>>`. Needs the `test-util` feature.
///
/// [`Interruptions`](super::Interruptions) stops a task before and after each lock, even in a helper function or in
/// synchronous code. One lock therefore stands for one atomic request to the real service. In any other test, this is
/// only a shared mutex that is never poisoned. Clones share their state.
///
/// ```
/// use dtq::testing::Fake;
/// use std::collections::HashMap;
///
/// #[derive(Clone, Default)]
/// struct Gateway(Fake<HashMap<String, u64>>);
///
/// impl Gateway {
///     async fn charge(&self, idempotency_key: &str, cents: u64) {
///         self.0.lock().entry(idempotency_key.into()).or_insert(cents);
///     }
/// }
/// ```
#[derive(Debug, Default)]
pub struct Fake<T>(Arc<Mutex<T>>);

impl<T> Fake<T> {
    /// Creates a fake with this state.
    pub fn new(state: T) -> Self {
        Self(Arc::new(Mutex::new(state)))
    }

    /// Locks the state until the guard is dropped. Meanwhile, no other fake interrupts the task.
    ///
    /// An interruption unwinds the task's stack, so it poisons a `std::sync::Mutex` that the caller has locked.
    #[track_caller]
    pub fn lock(&self) -> impl DerefMut<Target = T> {
        let request = Request::begin(Location::caller());
        Guard { state: lock(&self.0), _request: request }
    }
}

impl<T> Clone for Fake<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// The fields are dropped in this order, so the state is unlocked before the task is interrupted.
struct Guard<'a, T> {
    state: MutexGuard<'a, T>,
    _request: Request,
}

impl<T> Deref for Guard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.state
    }
}

impl<T> DerefMut for Guard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.state
    }
}

/// One use of a fake, with a point of interruption at each end.
struct Request(&'static Location<'static>);

impl Request {
    fn begin(location: &'static Location<'static>) -> Self {
        if LOCKED.get() == 0 {
            awaits::reach_fake(Moment::Before, location);
        }
        LOCKED.set(LOCKED.get() + 1);
        Self(location)
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        LOCKED.set(LOCKED.get() - 1);
        if LOCKED.get() == 0 {
            awaits::reach_fake(Moment::After, self.0);
        }
    }
}
