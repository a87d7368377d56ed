//! Examines the types of tasks. With the `test-util` feature, the test kit can also interrupt tasks here. Outside of
//! those checks, the hooks do nothing.

#[cfg(feature = "test-util")]
pub(crate) mod awaits;
#[cfg(feature = "test-util")]
pub(crate) mod input;
#[cfg(feature = "test-util")]
pub(crate) mod log;
#[cfg_attr(not(feature = "test-util"), allow(dead_code, reason = "only the test kit reads the whole answer"))]
pub(crate) mod probe;
