//! Tasks that failed permanently and are kept.

pub(crate) mod discard;
mod listing;
mod records;
