//! Running task functions.

pub(crate) mod functions;
mod panics;
mod threads;
