//! Limits the requests that take long, so that one caller cannot occupy all connections or keep the store busy.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::internal::times::duration;

use super::errors::HttpError;
use super::extract::parse_param;
use super::{Access, Role};

/// How long a request may wait. Many proxies end a request after a minute.
const MAX_WAIT: Duration = Duration::from_secs(50);

/// Parses the `wait` parameter.
pub(super) fn parse_wait(text: Option<&String>) -> Result<Duration, HttpError> {
    Ok(parse_param("wait", text, duration)?.unwrap_or_default().min(MAX_WAIT))
}

/// The role and the name of a visitor.
type Holder = (Role, String);

/// The permits for one kind of request.
#[derive(Clone)]
pub(super) struct Permits {
    /// How many permits one caller may hold. A role has twice as many, and roles share none.
    per_caller: usize,
    /// The error when none is left.
    exhausted: &'static str,
    /// The holder of each permit that is in use.
    holders: Arc<Mutex<Vec<Holder>>>,
}

/// A permit. It is released when it is dropped.
pub(super) struct Permit {
    permits: Permits,
    holder: Holder,
}

impl Permits {
    /// Creates the permits of requests that wait for tasks or events.
    pub(super) fn for_waits() -> Self {
        Self {
            per_caller: 32,
            exhausted: "too many requests are waiting: retry without `wait`",
            holders: Arc::default(),
        }
    }

    /// Creates the permits of streams that follow a task.
    pub(super) fn for_watches(per_caller: usize) -> Self {
        Self { per_caller, exhausted: "too many tasks are being watched: retry later", holders: Arc::default() }
    }

    /// Creates the permits of requests that read many tasks.
    pub(super) fn for_searches() -> Self {
        Self { per_caller: 8, exhausted: "too many searches are in progress: retry later", holders: Arc::default() }
    }

    pub(super) fn try_acquire(&self, access: &Access) -> Result<Permit, HttpError> {
        let holder = (access.role(), access.name().to_owned());
        let mut holders = lock(&self.holders);
        let of_role = holders.iter().filter(|(role, _)| *role == access.role()).count();
        let of_caller = holders.iter().filter(|other| **other == holder).count();
        if of_role >= 2 * self.per_caller || of_caller >= self.per_caller {
            return Err(HttpError::unavailable(self.exhausted));
        }

        holders.push(holder.clone());
        Ok(Permit { permits: self.clone(), holder })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut holders = lock(&self.permits.holders);
        if let Some(index) = holders.iter().position(|holder| *holder == self.holder) {
            holders.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_caller_cannot_take_all_permits_for_searches() {
        let permits = Permits::for_searches();
        let reader = Access::new("a", Role::Read);
        let mut held: Vec<_> = std::iter::from_fn(|| permits.try_acquire(&reader).ok()).take(100).collect();
        assert_eq!(held.len(), 8);
        assert!(permits.try_acquire(&Access::new("b", Role::Read)).is_ok());
        held.pop();
        assert!(permits.try_acquire(&reader).is_ok());
    }
}
