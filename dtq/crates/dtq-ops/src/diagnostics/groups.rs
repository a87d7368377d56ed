//! Groups whose tasks cannot start because of an operator's override.

use std::cmp::Reverse;

use dtq_core::types::{PausedGroup, Timestamp};

use super::queues::waiting;
use super::{Finding, Kind};
use crate::common::groups::LimitedGroup;
use crate::common::overview::QueueState;
use crate::text::phrases::{by_actor, minute};

/// How many groups of a queue are reported for each kind of problem.
const MAX_REPORTED: usize = 3;

/// Reports the paused and the stopped groups with the most queued tasks.
pub(super) fn find(queue: &QueueState, now: Timestamp) -> Vec<Finding> {
    let mut paused_groups: Vec<_> = queue.groups.paused.iter().filter(|group| group.queued > 0).collect();
    paused_groups.sort_by_key(|group| Reverse(group.queued));
    let stopped_groups = queue.groups.limited.iter().filter(|group| group.is_stopped());

    let mut found: Vec<_> = paused_groups.iter().take(MAX_REPORTED).map(|group| paused(queue, group, now)).collect();
    found.extend(stopped_groups.take(MAX_REPORTED).map(|group| stopped(queue, group)));
    found
}

fn paused(queue: &QueueState, PausedGroup { group, pause, queued, .. }: &PausedGroup, now: Timestamp) -> Finding {
    let headline = format!("The group {group:?} of {} has been paused since {}", queue.name, minute(pause.since, now));
    let detail = format!("{}. {}", by_actor(&pause.actor), waiting(*queued));
    Finding { group: Some(group.clone()), ..Finding::new(Kind::PausedGroup, headline, detail) }
}

fn stopped(queue: &QueueState, LimitedGroup { own, task, queued, .. }: &LimitedGroup) -> Finding {
    let headline = format!("The concurrency limit of the group {:?} is 0 for {task} in {}.", own.group, queue.name);
    Finding {
        group: Some(own.group.clone()),
        task: own.task_concurrency.contains_key(task).then(|| task.clone()),
        ..Finding::new(Kind::StoppedGroup, headline, waiting(*queued))
    }
}
