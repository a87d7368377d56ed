//! Captures the log lines of a worker in the test's process.

use tempfile::NamedTempFile;
use tracing::subscriber::DefaultGuard;
use tracing::{Dispatch, Level};

/// Records what this thread logs at any level, until it is dropped. In a simulation, that includes all processes.
#[derive(Debug)]
pub struct CapturedLog {
    file: NamedTempFile,
    _guard: DefaultGuard,
    /// With a single subscriber in the process, `tracing` lets other threads disable its events.
    _second: Dispatch,
}

impl CapturedLog {
    /// Starts recording.
    pub fn start() -> Self {
        let file = NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_max_level(Level::TRACE).with_ansi(false);
        let _second = Dispatch::new(tracing_subscriber::registry());
        let _guard = tracing::subscriber::set_default(subscriber.with_writer(file.reopen().unwrap()).finish());
        Self { file, _guard, _second }
    }

    /// Returns the lines that contain a text.
    pub fn lines(&self, text: &str) -> Vec<String> {
        self.text().lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
    }

    fn text(&self) -> String {
        std::fs::read_to_string(&self.file).unwrap()
    }
}

/// Runs a scenario on this thread, and returns what it logged at any level. The lines of other threads are not
/// included.
pub fn logs_of(scenario: impl Future<Output = ()>) -> String {
    let log = CapturedLog::start();
    tokio::task::block_in_place(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(scenario);
    });
    log.text()
}
