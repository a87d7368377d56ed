//! Groups that fail, or whose tasks cannot start because of an operator's override.

use std::cmp::Reverse;

use dtq_core::types::{PauseInfo, PausedGroup, Timestamp};

use super::failures::{ErrorState, Failures};
use super::finding::{Finding, Kind};
use crate::common::groups::{LimitedGroup, busiest, queued_in};
use crate::common::overview::QueueState;
use crate::text::phrases::{by_actor, count, count_are, group_name, minute, number};

/// How many groups of a queue are reported for each kind of problem.
const MAX_REPORTED: usize = 3;

/// How many failing groups of a queue are named. The Failures page has more.
const MAX_NAMED: usize = 20;

/// Reports the failing groups, and the paused and the stopped ones with the most queued tasks.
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
    found.extend(failing(queue, failures));
    found
}

fn failing(queue: &QueueState, failures: &Failures) -> Option<Finding> {
    let largest = failures.in_queue(&queue.name).find(|error| error.state == ErrorState::Isolated)?;
    let mut groups = failures.isolated_groups(&queue.name);
    let headline = format!("{} failing in {}.", count_are(groups.len() as u64, "group"), queue.name);
    let more = if groups.len() > MAX_NAMED { ", …" } else { "" };
    groups.truncate(MAX_NAMED);
    let names = Vec::from_iter(groups.iter().map(|group| group_name(group))).join(", ") + more;
    Some(Finding { groups, ..Finding::new(Kind::FailingGroups, headline).caused_by(largest).fact("Groups", names) })
}

/// Names the group with the most queued tasks, among the paused and the busiest ones.
pub(super) fn describe_largest(queue: &QueueState) -> Option<String> {
    let paused = queue.groups.paused.iter().map(|paused| (paused.queued, &paused.group));
    let busy = busiest(&queue.limits)
        .into_iter()
        .map(|(_, listed)| (queued_in(&queue.limits, &listed.group).unwrap_or(listed.queued), &listed.group));
    let (queued, group) = paused.chain(busy).max().filter(|(queued, _)| *queued > 0)?;
    let paused = if queue.groups.is_paused(group) { " (paused)" } else { "" };
    Some(format!("{group:?}{paused}, with {}", count(queued, "queued task")))
}

/// Returns the finding for the pause of a queue or a group.
pub(super) fn pause(kind: Kind, headline: String, pause: &PauseInfo, queued: u64, now: Timestamp) -> Finding {
    let since = format!("{} {}", minute(pause.since, now), by_actor(&pause.actor));
    Finding::new(kind, headline).fact("Since", since).fact("Queued", number(queued))
}

fn paused(queue: &QueueState, paused: &PausedGroup, now: Timestamp) -> Finding {
    let headline = format!("The group {:?} is paused in {}.", paused.group, queue.name);
    let finding = pause(Kind::PausedGroup, headline, &paused.pause, paused.queued, now);
    Finding { groups: vec![paused.group.clone()], ..finding }
}

fn stopped(queue: &QueueState, LimitedGroup { own, task, queued, .. }: &LimitedGroup) -> Finding {
    let headline = format!("The group {:?} has a concurrency limit of 0 in {}.", own.group, queue.name);
    let has_task_limit = own.task_concurrency.contains_key(queue.limits.group_scope(task));
    Finding {
        groups: vec![own.group.clone()],
        // The remedy must lift the limit that is 0: the one for this task name if it is set, otherwise that of the
        // whole group.
        task: if has_task_limit { Some(task.clone()) } else { None },
        ..Finding::new(Kind::StoppedGroup, headline).fact("Task", task).fact("Queued", number(*queued))
    }
}
