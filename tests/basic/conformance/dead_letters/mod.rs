//! Tasks that failed permanently and are kept.

mod discard;
mod listing;
mod records;
