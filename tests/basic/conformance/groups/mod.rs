//! Tasks that share a group key.

mod model;
pub(crate) mod ordered_groups;
mod overrides;
mod round_robin;
mod shared;
