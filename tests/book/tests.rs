//! The examples of the book that have test functions. `build.rs` generates a module for each, named after its page and
//! line.
#![allow(unused, clippy::all, reason = "rustdoc does not lint the other examples either")]

include!(concat!(env!("OUT_DIR"), "/tests.rs"));
