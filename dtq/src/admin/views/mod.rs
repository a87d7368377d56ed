//! The JSON objects that `--json` prints and the HTTP API returns. Fields are added, and never renamed.
//!
//! The doc comments of the views are the descriptions in the OpenAPI document.

#[cfg(any(feature = "cli", feature = "web"))]
mod actions;
#[cfg(any(feature = "cli", feature = "web"))]
mod fleet;
mod history;
#[cfg(any(feature = "cli", feature = "web"))]
mod queues;
mod record;
#[cfg(any(feature = "cli", feature = "web"))]
mod schedules;
#[cfg(feature = "web")]
mod series;
#[cfg(any(feature = "cli", feature = "web"))]
mod tasks;

#[cfg(feature = "web")]
pub(crate) use series::*;
#[cfg(any(feature = "cli", feature = "web"))]
pub(crate) use {actions::*, fleet::*, history::*, queues::*, record::*, schedules::*, tasks::*};

use crate::types::millis;
