//! What the `test-util` feature adds to tasks, so that the test kit can interrupt them and examine their types. Outside
//! of those checks, the hooks do nothing.

pub(crate) mod awaits;
pub(crate) mod input;
pub(crate) mod log;
pub(crate) mod probe;
