//! Replays the exported history of a workflow, in a test.

use super::TestApp;
use crate::registry::IF_RENAMED;
use crate::workflow::runtime::{Host, Runtime};
use crate::workflow::{HistoryExport, ReplayError};
use dtq_core::internal::clock::Clock;

impl TestApp {
    /// Checks that this program can replay a [workflow](crate::Flow) history that was exported with the
    /// `get ID --history` command.
    ///
    /// The workflow function is replayed as a worker would replay it. No step runs, and nothing is stored.
    ///
    /// The export has `"[redacted]"` in place of each secret. Replace that with a test value of the right type. The
    /// format of the export may change between versions of dtq.
    ///
    /// ```
    /// # use dtq::prelude::*;
    /// # async fn test(t: &TestApp) -> Result<(), Box<dyn std::error::Error>> {
    /// t.replay(&std::fs::read_to_string("tests/histories/subscription.json")?).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns an error if a worker would block the workflow, if the program has no workflow with its name, or if the
    /// text is not one exported history.
    pub async fn replay(&self, json: &str) -> Result<(), ReplayError> {
        let failure = |message| ReplayError { message };
        let history: HistoryExport = serde_json::from_str(json)
            .map_err(|error| failure(format!("this is not the output of `get ID --history`: {error}")))?;
        let registry = self.app().registry().map_err(|error| failure(error.to_string()))?;
        let name = history.task();
        let task =
            registry.get(name).ok_or_else(|| failure(format!("this program has no task `{name}`; {IF_RENAMED}")))?;

        let cache_size = 0;
        let runtime = Runtime::new(cache_size, Host::Check(Clock::System))
            .map_err(|error| failure(format!("a thread could not be started: {error}")))?;
        self.scope(task.replay(history, &runtime)).await.map(drop)
    }
}
