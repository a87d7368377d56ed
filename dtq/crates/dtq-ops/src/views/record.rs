//! The view of a task's record.

use dtq_core::types::{Record, RecordJson};
use serde::Serialize;

use super::history::HistoryView;

/// The full record of a task. The `read` role cannot see the payload, result, progress, checkpoint, log, keys or
/// history values. The `submit` role cannot see worker ids, cancellation reasons, or the values and messages of steps.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Record))]
pub(crate) struct RecordView {
    #[serde(flatten)]
    #[cfg_attr(feature = "web", schema(inline))]
    record: RecordJson,
    /// `null` unless the task is a workflow that has started.
    history: Option<HistoryView>,
}

impl RecordView {
    pub(crate) fn new(record: &Record, history: Option<HistoryView>) -> Self {
        Self { record: RecordJson::new(record), history }
    }
}
