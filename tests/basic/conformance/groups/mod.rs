//! Tasks that share a group key.

mod model;
mod ordered_groups;
mod round_robin;
