//! Checks of the repository itself: the layering and line width of its sources, its documentation and its gate.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod gate;
mod layering;
mod line_width;
mod pages;
mod runbook;
