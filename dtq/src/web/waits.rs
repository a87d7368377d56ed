//! Limits of requests that wait for tasks or events. Each of them occupies a connection.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::errors::HttpError;
use super::extract::parse_param;
use super::{Access, Role};
use crate::internal::lock;
use crate::internal::times::duration;

/// How long a request may wait. Many proxies end a request after a minute.
const MAX_WAIT: Duration = Duration::from_secs(50);

/// The number of permits of each role. Roles share none, so readers cannot delay submitters or operators.
const PERMITS_PER_ROLE: usize = 64;

/// How many of its role's permits one visitor may hold.
const PERMITS_PER_VISITOR: usize = 32;

/// Parses the `wait` parameter.
pub(super) fn parse_wait(text: Option<&String>) -> Result<Duration, HttpError> {
    Ok(parse_param("wait", text, duration)?.unwrap_or_default().min(MAX_WAIT))
}

/// The role and the name of a visitor.
type Holder = (Role, String);

/// The permits of requests that wait. The list has the holder of each permit that is in use.
#[derive(Default, Clone)]
pub(super) struct WaitPermits(Arc<Mutex<Vec<Holder>>>);

/// A permit. It is released when it is dropped.
pub(super) struct WaitPermit {
    permits: WaitPermits,
    holder: Holder,
}

impl WaitPermits {
    pub(super) fn try_acquire(&self, access: &Access) -> Result<WaitPermit, HttpError> {
        let holder = (access.role(), access.name().to_owned());
        let mut holders = lock(&self.0);
        let of_role = holders.iter().filter(|(role, _)| *role == access.role()).count();
        let of_visitor = holders.iter().filter(|other| **other == holder).count();
        if of_role >= PERMITS_PER_ROLE || of_visitor >= PERMITS_PER_VISITOR {
            return Err(HttpError::unavailable("too many requests wait already: ask without `wait`"));
        }

        holders.push(holder.clone());
        Ok(WaitPermit { permits: self.clone(), holder })
    }
}

impl Drop for WaitPermit {
    fn drop(&mut self) {
        let mut holders = lock(&self.permits.0);
        if let Some(index) = holders.iter().position(|holder| *holder == self.holder) {
            holders.swap_remove(index);
        }
    }
}
