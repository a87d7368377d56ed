//! Checks of the repository itself: the layering of its sources, and its documentation.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod layering;
mod pages;
