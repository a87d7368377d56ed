//! The data types and the store contract.
//!
//! This crate is an internal part of [dtq](https://docs.rs/dtq), and has no stable API. Depend on `dtq` instead.

#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod internal;
pub mod schedule;
pub mod store;
pub mod types;
