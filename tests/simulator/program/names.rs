//! A lookup by key or by group takes the names of a function from a type. These tasks are never registered.

#[dtq::task(name = "f0", aliases = ["g0"])]
pub(crate) async fn f0() {}

#[dtq::task(name = "f1", aliases = ["g1"])]
pub(crate) async fn f1() {}

#[dtq::task(name = "f2", aliases = ["g2"])]
pub(crate) async fn f2() {}

#[dtq::task(name = "f3", aliases = ["g3"])]
pub(crate) async fn f3() {}
