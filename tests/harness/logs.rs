//! Captures the log lines of a worker in the test's process.

use std::io;
use std::sync::{Arc, Mutex};

use tracing::{Dispatch, Level};

#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl io::Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs a scenario on this thread, and returns what it logged at any level. The lines of other threads are not included.
pub fn logs_of(scenario: impl Future<Output = ()>) -> String {
    let buffer = Buffer::default();
    let writer = buffer.clone();
    let subscriber =
        tracing_subscriber::fmt().with_max_level(Level::TRACE).with_ansi(false).with_writer(move || writer.clone());

    // With a single subscriber in the process, `tracing` lets other threads disable its events.
    let _second = Dispatch::new(tracing_subscriber::registry());
    let _guard = tracing::subscriber::set_default(subscriber.finish());
    tokio::task::block_in_place(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(scenario);
    });
    String::from_utf8_lossy(&buffer.0.lock().unwrap()).into_owned()
}
