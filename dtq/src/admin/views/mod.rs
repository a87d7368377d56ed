//! The JSON objects that `--json` prints and the HTTP API returns. Fields are added, and never renamed.
//!
//! The doc comments of the views are the descriptions in the OpenAPI document.

#[cfg(feature = "cli")]
mod fleet;
#[cfg(feature = "cli")]
mod queues;
mod record;
#[cfg(feature = "cli")]
mod schedules;
#[cfg(feature = "web")]
mod series;
#[cfg(feature = "cli")]
mod tasks;

#[cfg(feature = "web")]
pub(crate) use series::*;
#[cfg(feature = "cli")]
pub(crate) use {fleet::*, queues::*, record::*, schedules::*, tasks::*};

use std::time::Duration;

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
