//! Sorts failing tasks by their likely cause: first by their error, and then by the groups that fail while others work.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dtq_core::types::{ErrorKind, TaskSummary};
use dtq_runtime::admin::error_pattern::pattern_of;

use super::sample::{MIN_FAILURES, Sample, failed_at};
use crate::common::overview::QueueState;
use crate::text::phrases::percent;

/// A group is *dominant* if it has at least this share of the failures, in percent.
const DOMINANT_PERCENT: u64 = 90;

/// If more groups than this have the same error, they probably have a common cause.
const MAX_FAILING_GROUPS: usize = 5;

/// Tasks whose errors are alike.
pub(super) struct Alike<'a> {
    pub(super) kind: ErrorKind,
    /// `None` for the tasks of one name whose messages all differ.
    pub(super) pattern: Option<String>,
    pub(super) tasks: Vec<&'a TaskSummary>,
}

impl Alike<'_> {
    /// Returns true if the last error of another task was like these.
    pub(super) fn matches(&self, other: &TaskSummary) -> bool {
        let Some(failure) = &other.last_failure else { return false };
        failure.kind == self.kind
            && self.pattern.as_ref().is_none_or(|pattern| *pattern == pattern_of(&failure.message))
    }

    /// Separates the tasks of each group that is paused or rate-limited, or that fails while others succeed. The
    /// remaining tasks come last.
    pub(super) fn split_by_group(
        mut self,
        queue: &QueueState,
        sample: &Sample,
        successes: &[TaskSummary],
    ) -> Vec<Self> {
        let mut by_group = tasks_by_group(&self.tasks);
        let mut separate = BTreeSet::new();
        for (&group, tasks) in &by_group {
            let is_significant = tasks.len() as u64 + sample.count_behind(tasks) >= MIN_FAILURES;
            if self.kind == ErrorKind::RateLimited
                || is_significant && fails_alone(group, &by_group, self.tasks.len(), successes)
            {
                separate.insert(group);
            }
            if separate.len() > MAX_FAILING_GROUPS {
                separate.clear();
                break;
            }
        }
        by_group.retain(|group, _| separate.contains(group) || queue.groups.is_paused(group));

        self.tasks.retain(|task| task.group.as_deref().is_none_or(|group| !by_group.contains_key(group)));
        let mut parts: Vec<_> = by_group
            .into_values()
            .map(|tasks| Self { kind: self.kind, pattern: self.pattern.clone(), tasks })
            .collect();
        parts.push(self);
        parts
    }
}

type ByGroup<'a> = BTreeMap<&'a str, Vec<&'a TaskSummary>>;

fn tasks_by_group<'a>(tasks: &[&'a TaskSummary]) -> ByGroup<'a> {
    let mut by_group = ByGroup::new();
    for &task in tasks {
        if let Some(group) = &task.group {
            by_group.entry(group).or_default().push(task);
        }
    }
    by_group
}

/// Returns true if one of the `failing` groups fails while others succeed. `total` includes the failures without a
/// group.
fn fails_alone(group: &str, failing: &ByGroup<'_>, total: usize, successes: &[TaskSummary]) -> bool {
    let tasks = &failing[group];
    let is_later = |success: &TaskSummary, failed: &TaskSummary| {
        success.enqueued_at >= failed.enqueued_at || failed_at(failed).is_some_and(|at| success.finished_at >= Some(at))
    };
    let working: Vec<_> = successes
        .iter()
        .filter(|success| tasks.iter().any(|failed| failed.task == success.task && is_later(success, failed)))
        .filter_map(|success| success.group.as_deref())
        .collect();
    let own_successes = working.iter().filter(|other| **other == group).count();
    let others_work = working.iter().any(|other| !failing.contains_key(*other));
    let is_dominant = percent(tasks.len() as u64, total as u64) >= DOMINANT_PERCENT;
    // A large group has most of the failures in any outage, but then it also has most of the successes.
    others_work && (own_successes == 0 || (is_dominant && 2 * own_successes < working.len()))
}

/// Groups tasks by the kind and the pattern of their error. The tasks of a group keep their order.
fn by_pattern(tasks: &[TaskSummary]) -> Vec<Alike<'_>> {
    let mut groups = BTreeMap::new();
    for task in tasks {
        let Some(failure) = &task.last_failure else { continue };
        let pattern = pattern_of(&failure.message);
        let entry = groups.entry((failure.kind.as_str(), pattern.clone()));
        entry.or_insert(Alike { kind: failure.kind, pattern: Some(pattern), tasks: Vec::new() }).tasks.push(task);
    }
    groups.into_values().collect()
}

/// Like [`by_pattern`], but merges rare patterns. Returns the largest group first.
pub(super) fn by_error(tasks: &[TaskSummary]) -> Vec<Alike<'_>> {
    // A message that quotes its argument, such as an email address, gives each task its own pattern. So if a task name
    // has many rare patterns, they count as one error.
    let mut groups = Vec::new();
    let mut rare_by_name = BTreeMap::<_, Vec<_>>::new();
    for alike in by_pattern(tasks) {
        let name = &alike.tasks[0].task;
        let is_rare = (alike.tasks.len() as u64) < MIN_FAILURES;
        if is_rare && alike.tasks.iter().all(|task| task.task == *name) {
            rare_by_name.entry((name, alike.kind.as_str())).or_default().push(alike);
        } else {
            groups.push(alike);
        }
    }
    for rare in rare_by_name.into_values() {
        if (rare.len() as u64) < MIN_FAILURES {
            groups.extend(rare);
        } else {
            let kind = rare[0].kind;
            groups.push(Alike { kind, pattern: None, tasks: rare.into_iter().flat_map(|alike| alike.tasks).collect() });
        }
    }
    groups.sort_by_key(|alike| Reverse(alike.tasks.len()));
    groups
}
