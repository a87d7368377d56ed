//! Formats numbers and times for people.

pub(crate) mod phrases;
pub(crate) mod times;
