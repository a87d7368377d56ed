//! The README and the pages of the book, as doc tests. `build.rs` generates a module for each page.

#[cfg(doctest)]
include!(concat!(env!("OUT_DIR"), "/pages.rs"));
