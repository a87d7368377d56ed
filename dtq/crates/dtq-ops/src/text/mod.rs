//! Formats numbers and times for people.

pub(crate) mod phrases;
pub(crate) mod shell;
pub(crate) mod times;
