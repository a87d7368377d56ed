//! Running task functions.

mod functions;
mod panics;
mod threads;
