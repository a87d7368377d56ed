//! How the front ends describe workflows.

use dtq_runtime::workflow::{HistoryEvent, HistoryEventState};

use crate::text::phrases::{count, number};

/// Describes the tasks of a step with many, such as `40 of 50 tasks ended, 2 unsuccessful`.
pub(crate) fn task_counts(event: &HistoryEvent) -> Option<String> {
    if !event.kind.is_step() || event.tasks == 1 {
        return None;
    }
    let mut text = count(event.tasks.into(), "task");
    if event.ended < event.tasks && event.state != HistoryEventState::Pending {
        text = format!("{} of {text} ended", number(event.ended.into()));
    }
    if event.failed > 0 {
        text += &format!(", {} unsuccessful", number(event.failed.into()));
    }
    Some(text)
}
