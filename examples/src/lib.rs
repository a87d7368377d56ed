//! Examples for dtq: `quickstart`, `producer` and `worker`, and the tools `bench` and `chaos`. This library has the
//! code that the tools share with the tests.

pub mod cluster;
#[cfg(doctest)]
mod pages;
mod proxy;
pub mod replication;
pub mod sentinels;
mod server;

pub use proxy::{Fault, Forgotten, Proxy};
pub use server::{Appendonly, RedisServer};
