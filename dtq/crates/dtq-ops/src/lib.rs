//! What operators use: the command line, the HTTP API, the dashboard and the metrics.
//!
//! This crate is an internal part of [dtq](https://docs.rs/dtq), and has no stable API. Depend on `dtq` instead.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg(any(feature = "cli", feature = "web"))]
#![cfg_attr(
    not(feature = "cli"),
    allow(dead_code, reason = "API keys, and what a server shows of its worker, are used only through the CLI")
)]

#[cfg(feature = "cli")]
pub mod cli;
mod common;
mod diagnostics;
mod text;
mod views;
#[cfg(feature = "web")]
pub mod web;
