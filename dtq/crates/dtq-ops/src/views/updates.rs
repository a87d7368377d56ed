//! The view of an update from a watched task.

use dtq_core::types::{LogLine, Progress, Status, StepRef};
use dtq_runtime::client::Update;
use serde::Serialize;

/// An update from an unfinished task.
#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum UpdateView<'a> {
    Status { status: Status, attempt: u32 },
    Progress(&'a Progress),
    Log(&'a LogLine),
    Step(&'a StepRef),
    Skipped,
}

impl<'a> UpdateView<'a> {
    /// Returns `None` for the outcome, which is shown as a record.
    pub(crate) fn new<T>(update: &'a Update<T>) -> Option<Self> {
        match update {
            Update::Status { status, attempt, .. } => Some(Self::Status { status: *status, attempt: *attempt }),
            Update::Progress(progress) => Some(Self::Progress(progress)),
            Update::Log(line) => Some(Self::Log(line)),
            Update::Step(step) => Some(Self::Step(step)),
            Update::Skipped => Some(Self::Skipped),
            _ => None,
        }
    }
}
