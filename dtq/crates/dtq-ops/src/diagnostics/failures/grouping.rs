//! Sorts failing tasks by their error.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dtq_core::types::{ErrorKind, TaskSummary};
use dtq_runtime::admin::error_pattern::pattern_of;

use super::sample::MIN_FAILURES;

/// Tasks whose errors are alike.
pub(super) struct Alike<'a> {
    pub(super) kind: ErrorKind,
    /// `None` for the tasks of one name whose messages all differ.
    pub(super) pattern: Option<String>,
    pub(super) tasks: Vec<&'a TaskSummary>,
}

/// Groups tasks by the kind and the pattern of their error. The tasks of a group keep their order.
pub(super) fn by_pattern<'a>(tasks: impl IntoIterator<Item = &'a TaskSummary>) -> Vec<Alike<'a>> {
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
pub(super) fn by_error<'a>(tasks: impl IntoIterator<Item = &'a TaskSummary>) -> Vec<Alike<'a>> {
    // A message that quotes an argument, such as an email address or a host, gives each task or group its own pattern.
    // So if a task name has many such patterns, they count as one error.
    let mut groups = Vec::new();
    let mut rare_by_name = BTreeMap::<_, Vec<_>>::new();
    for alike in by_pattern(tasks) {
        let TaskSummary { task: name, group, .. } = alike.tasks[0];
        let has_one_group = group.is_some() && alike.tasks.iter().all(|task| task.group == *group);
        let is_rare = has_one_group || (alike.tasks.len() as u64) < MIN_FAILURES;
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
