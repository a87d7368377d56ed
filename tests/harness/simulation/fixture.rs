//! Workers with the default settings, each in a simulated process.

use dtq::WorkerConfig;

use crate::{DEFAULT, SimulatedProcess, WorkerFixture, queue};

impl WorkerFixture<'_> {
    /// Returns the default settings, for the default queue.
    pub fn defaults() -> WorkerConfig {
        WorkerConfig::new().queues([queue(DEFAULT)])
    }

    /// Starts a simulated process with a worker that has the default settings.
    pub async fn process(&self) -> SimulatedProcess {
        self.process_with(Self::defaults()).await
    }

    /// Starts a simulated process with a worker that has these settings.
    pub async fn process_with(&self, config: WorkerConfig) -> SimulatedProcess {
        let process = SimulatedProcess::new(self.w);
        process.worker(self.app(), config).await;
        process
    }
}
