//! Views of the groups that an operator has paused or limited.

use dtq_core::internal::sorted_distinct;
use dtq_core::types::{GroupOverride, QueueLimits, QueueName};
use serde::Serialize;

use super::queues::{LimitView, PauseView};
use crate::common::groups::queued_in;

/// What an operator has set for one group. `null` means that the declared limit applies, and `none` means no limit.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = GroupOverride))]
pub(crate) struct GroupOverrideView {
    queue: QueueName,
    group: String,
    paused: Option<PauseView>,
    /// The number of queued tasks; `null` if it is unknown because the group is not among the busiest.
    queued: Option<u64>,
    concurrency: Option<LimitView>,
    rate: Option<String>,
    /// Limits for individual task names. They take precedence.
    tasks: Vec<TaskOverrideView>,
}

/// The limits of one task name in one group.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = TaskOverride))]
struct TaskOverrideView {
    task: String,
    concurrency: Option<LimitView>,
    rate: Option<String>,
}

impl GroupOverrideView {
    pub(crate) fn new(queue: &QueueName, own: &GroupOverride, limits: &QueueLimits) -> Self {
        let names = sorted_distinct(own.task_concurrency.keys().chain(own.task_rates.keys()));
        let tasks = names.into_iter().map(|task| TaskOverrideView {
            task: task.clone(),
            concurrency: own.task_concurrency.get(task).copied().map(LimitView),
            rate: own.task_rates.get(task).map(ToString::to_string),
        });
        Self {
            queue: queue.clone(),
            group: own.group.clone(),
            paused: own.paused.as_ref().map(PauseView::new),
            queued: queued_in(limits, &own.group),
            concurrency: own.concurrency.map(LimitView),
            rate: own.rate.map(|rate| rate.to_string()),
            tasks: tasks.collect(),
        }
    }
}

/// The outcome of pausing or resuming a group.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = GroupPauseOutcome))]
pub(crate) struct GroupPauseOutcomeView {
    pub(crate) queue: QueueName,
    pub(crate) group: String,
    pub(crate) paused: bool,
    /// False if the group was already in that state.
    pub(crate) changed: bool,
    /// The number of queued tasks; `null` if it is unknown because the group is not among the busiest.
    pub(crate) queued: Option<u64>,
}
