//! The state of a fake service, at which a test can interrupt a task.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::panic::Location;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use dtq_core::internal::lock;

use crate::hooks::awaits::{self, Moment};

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
pub struct Fake<T>(Arc<Mutex<Shared<T>>>);

#[derive(Debug, Default)]
struct Shared<T> {
    state: T,
    /// For each change that the test has not read yet, the flag of the task that made it.
    unread: Vec<Arc<AtomicBool>>,
    /// Where the state was changed by neither the test nor an attempt.
    spawned_changes: Locations,
}

pub(super) type Locations = BTreeSet<&'static Location<'static>>;

tokio::task_local! {
    /// Set while the body of a test runs. Collects the changes by spawned work to the fakes that it reads.
    pub(super) static TEST: Arc<Mutex<Locations>>;
}

impl<T> Fake<T> {
    /// Creates a fake with this state.
    pub fn new(state: T) -> Self {
        Self(Arc::new(Mutex::new(Shared { state, unread: Vec::new(), spawned_changes: Locations::new() })))
    }

    /// Locks the state until the guard is dropped.
    ///
    /// An interruption unwinds the task's stack, so it poisons a `std::sync::Mutex` that the caller has locked.
    #[track_caller]
    pub fn lock(&self) -> impl DerefMut<Target = T> {
        let location = Location::caller();
        awaits::reach_fake(Moment::Before, location);
        let mut shared = lock(&self.0);
        if awaits::effect_flag().is_none()
            && let Ok(spawned_changes) = TEST.try_get()
        {
            shared.unread.drain(..).for_each(|is_read| is_read.store(true, Relaxed));
            lock(&spawned_changes).append(&mut shared.spawned_changes);
        }
        Guard { shared, after: PointAfter(location) }
    }
}

impl<T> Clone for Fake<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// The fields are dropped in this order, so the state is unlocked before the task is interrupted.
struct Guard<'a, T> {
    shared: MutexGuard<'a, Shared<T>>,
    after: PointAfter,
}

impl<T> Deref for Guard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.shared.state
    }
}

impl<T> DerefMut for Guard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        if let Some(flag) = awaits::effect_flag() {
            self.shared.unread.push(flag);
        } else if TEST.try_get().is_err() {
            self.shared.spawned_changes.insert(self.after.0);
        }
        &mut self.shared.state
    }
}

struct PointAfter(&'static Location<'static>);

impl Drop for PointAfter {
    fn drop(&mut self) {
        awaits::reach_fake(Moment::After, self.0);
    }
}
