//! The thread that runs all calls and connections of a store.
//!
//! A caller's runtime may be blocked by a task, or may end. If calls ran there, they could occupy connections that
//! the heartbeats need.

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

pub(crate) struct IoThread {
    pub(crate) handle: Handle,
    /// The thread ends when this is dropped.
    _stop: oneshot::Sender<()>,
}

impl IoThread {
    pub(crate) fn start() -> std::io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        std::thread::Builder::new().name("dtq-postgres".into()).spawn(move || runtime.block_on(stopped))?;
        Ok(Self { handle, _stop: stop })
    }
}
