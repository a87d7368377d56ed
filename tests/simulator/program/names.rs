//! A lookup by key or by group takes the names of a function from a type. These tasks are never registered.
//! They are workflows, so that a lookup can send signals.

#[dtq::task(name = "f0", aliases = ["g0"])]
pub(crate) async fn f0(_flow: &dtq::Flow) {}

#[dtq::task(name = "f1", aliases = ["g1"])]
pub(crate) async fn f1(_flow: &dtq::Flow) {}

#[dtq::task(name = "f2", aliases = ["g2"])]
pub(crate) async fn f2(_flow: &dtq::Flow) {}

#[dtq::task(name = "f3", aliases = ["g3"])]
pub(crate) async fn f3(_flow: &dtq::Flow) {}
