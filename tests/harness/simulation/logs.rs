//! Captures the log lines of a simulation.

use tempfile::NamedTempFile;
use tracing::subscriber::DefaultGuard;
use tracing::{Dispatch, Level};

/// Records what all simulated processes log at any level, until it is dropped.
#[derive(Debug)]
pub struct SimulatedLog {
    file: NamedTempFile,
    _guard: DefaultGuard,
    /// With a single subscriber in the process, `tracing` lets other threads disable its events.
    _second: Dispatch,
}

impl SimulatedLog {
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
        let log = std::fs::read_to_string(&self.file).unwrap();
        log.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
    }
}
