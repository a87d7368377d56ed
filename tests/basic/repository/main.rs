//! Checks of the repository itself: the layering of its sources, its documentation and its gate.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod gate;
mod layering;
mod pages;
