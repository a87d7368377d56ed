//! Groups whose tasks cannot start because of an operator's override.

use std::cmp::Reverse;

use dtq_core::types::{PausedGroup, Timestamp};

use super::failures::{ErrorState, Failures};
use super::finding::{Finding, Kind};
use crate::common::groups::{LimitedGroup, busiest, queued_in};
use crate::common::overview::QueueState;
use crate::text::phrases::{by_actor, count, count_are, minute};

/// How many groups of a queue are reported for each kind of problem.
const MAX_REPORTED: usize = 3;

/// Reports the paused and the stopped groups with the most queued tasks.
pub(super) fn find(queue: &QueueState, failures: &Failures, now: Timestamp) -> Vec<Finding> {
    let paused_errors = || failures.in_queue(&queue.name).filter(|error| error.state == ErrorState::Paused);
    let has_error = |group: &String| paused_errors().any(|error| error.group.as_ref() == Some(group));
    let mut paused_groups: Vec<_> =
        queue.groups.paused.iter().filter(|paused| paused.queued > 0 || has_error(&paused.group)).collect();
    paused_groups.sort_by_key(|group| Reverse(group.queued));
    // A group is *stopped* if its concurrency limit is zero. `limited` is already sorted.
    let stopped_groups = queue.groups.limited.iter().filter(|group| group.is_stopped());

    let mut found: Vec<_> = paused_groups.iter().take(MAX_REPORTED).map(|group| paused(queue, group, now)).collect();
    found.extend(stopped_groups.take(MAX_REPORTED).map(|group| stopped(queue, group)));
    found
}

/// Names the group with the most queued tasks, among the paused and the busiest ones.
pub(super) fn describe_largest(queue: &QueueState) -> Option<String> {
    let paused = queue.groups.paused.iter().map(|paused| (paused.queued, &paused.group));
    let busy = busiest(&queue.limits)
        .into_iter()
        .map(|(_, listed)| (queued_in(&queue.limits, &listed.group).unwrap_or(listed.queued), &listed.group));
    let (queued, group) = paused.chain(busy).max().filter(|(queued, _)| *queued > 0)?;
    let kind = if queue.groups.is_paused(group) { "paused group" } else { "group" };
    Some(format!("The {kind} {group:?} has {}.", count(queued, "queued task")))
}

pub(super) fn still_queued(tasks: u64) -> String {
    format!("{} queued.", count_are(tasks, "task"))
}

fn paused(queue: &QueueState, PausedGroup { group, pause, queued, .. }: &PausedGroup, now: Timestamp) -> Finding {
    let headline = format!("The group {group:?} of {} has been paused since {}", queue.name, minute(pause.since, now));
    let detail = format!("{}. {}", by_actor(&pause.actor), still_queued(*queued));
    Finding { group: Some(group.clone()), ..Finding::new(Kind::PausedGroup, headline, detail) }
}

fn stopped(queue: &QueueState, LimitedGroup { own, task, queued, .. }: &LimitedGroup) -> Finding {
    let headline = format!("The concurrency limit of the group {:?} is 0 for {task} in {}.", own.group, queue.name);
    let has_task_limit = own.task_concurrency.contains_key(queue.limits.group_scope(task));
    Finding {
        group: Some(own.group.clone()),
        // The remedy must lift the limit that is 0: the one for this task name if it is set, otherwise that of the
        // whole group.
        task: if has_task_limit { Some(task.clone()) } else { None },
        ..Finding::new(Kind::StoppedGroup, headline, still_queued(*queued))
    }
}
