//! Limits of requests that wait.

use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use crate::internal::times::duration;
use crate::web::Site;
use crate::web::errors::HttpError;
use crate::web::extract::parsed;

/// How long a request may wait for the end of a task, or for events. Many proxies end a request after a minute.
const LONGEST_WAIT: Duration = Duration::from_secs(50);

pub(super) fn waits(text: Option<&String>) -> Result<Duration, HttpError> {
    Ok(parsed("wait", text, duration)?.unwrap_or_default().min(LONGEST_WAIT))
}

/// Returns the permit of a request that waits.
pub(super) fn waiting(site: &Site) -> Result<OwnedSemaphorePermit, HttpError> {
    site.waits
        .clone()
        .try_acquire_owned()
        .map_err(|_| HttpError::unavailable("too many requests wait already: ask without `wait`"))
}
