//! The JSON objects that `--json` prints and the HTTP API returns. Fields are added, and never renamed.
//!
//! The doc comments of the views are the descriptions in the OpenAPI document.

mod actions;
mod failures;
mod fleet;
mod groups;
mod history;
mod queues;
mod record;
mod schedules;
#[cfg(feature = "web")]
mod series;
mod tasks;
mod updates;

pub(crate) use actions::*;
use dtq_core::types::millis;
pub(crate) use failures::*;
pub(crate) use fleet::*;
pub(crate) use groups::*;
pub(crate) use history::*;
pub(crate) use queues::*;
pub(crate) use record::*;
pub(crate) use schedules::*;
#[cfg(feature = "web")]
pub(crate) use series::*;
pub(crate) use tasks::*;
pub(crate) use updates::*;
