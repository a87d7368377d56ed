//! Finds the groups that fail while the others succeed, such as the dead hosts of a webhook sender.
//!
//! The number of failed attempts does not tell, because a few dead hosts soon have most of them. So this compares
//! numbers of groups. Only the latest successes are known, so it counts the groups that have had tasks during the same
//! time.

use std::collections::{BTreeMap, HashMap};

use dtq_core::store::StoreError;
use dtq_core::types::{ErrorKind, QueueName, Status, TaskSummary, Timestamp};
use dtq_runtime::client::Client;

use super::history::History;
use super::sample::{MAX_SCAN, MIN_FAILURES, Sample, failed_at, is_stuck, kind_of};

/// This many groups are few, plus one for every [`HEALTHY_PER_FAILING`] groups that succeed.
const FEW: usize = 3;
const HEALTHY_PER_FAILING: usize = 3;

/// The tasks with one name in one group whose last attempts failed.
pub(super) struct FailingGroup<'a> {
    pub(super) tasks: Vec<&'a TaskSummary>,
    behind: Vec<&'a TaskSummary>,
}

/// The groups of one task name.
pub(super) type FailingGroups<'a> = BTreeMap<&'a str, FailingGroup<'a>>;

/// Sorts the tasks that have a group by their name and their group. It leaves out the errors that need a person even if
/// they concern only one group.
pub(super) fn by_name(sample: &Sample) -> BTreeMap<&str, FailingGroups<'_>> {
    let needs_person = |kind: ErrorKind| kind.postpones() || matches!(kind, ErrorKind::WorkerLost | ErrorKind::Blocked);
    let mut names = BTreeMap::<_, FailingGroups<'_>>::new();
    for task in sample.tasks.iter().filter(|task| !kind_of(task).is_some_and(needs_person)) {
        let Some(group) = &task.group else { continue };
        let group = names.entry(&*task.task).or_default().entry(group);
        group.or_insert(FailingGroup { tasks: Vec::new(), behind: Vec::new() }).tasks.push(task);
    }
    for group in names.values_mut().flat_map(BTreeMap::values_mut) {
        group.behind.extend(sample.behind(&group.tasks).into_values());
    }
    names
}

impl FailingGroup<'_> {
    fn is_stuck(&self) -> bool {
        self.tasks.iter().any(|task| is_stuck(task) || kind_of(task) == Some(ErrorKind::RateLimited))
    }

    /// Returns true if its failures are more than an occasional one.
    pub(super) fn is_persistent(&self) -> bool {
        self.is_stuck() || (self.tasks.len() + self.behind.len()) as u64 >= MIN_FAILURES
    }

    pub(super) fn has_failed_after(&self, success: Option<Timestamp>) -> bool {
        self.tasks.iter().any(|task| Some(failed_at(task).unwrap_or(task.enqueued_at)) > success)
    }

    /// Returns true if a task has arrived or has failed for the first time since an instant. Retries do not count,
    /// because they are more frequent than the tasks of a healthy group.
    fn is_active_since(&self, start: Timestamp) -> bool {
        let is_new =
            |task: &&TaskSummary| task.enqueued_at >= start || task.attempt == 1 && failed_at(task) >= Some(start);
        self.tasks.iter().chain(&self.behind).any(is_new)
    }
}

/// Returns the groups of a task name that keep failing. Returns `None` if they are not few, or if nothing shows that
/// the others succeed.
pub(super) async fn find<'a>(
    client: &Client,
    queue: &QueueName,
    name: &str,
    groups: &FailingGroups<'a>,
    history: &History<'_>,
) -> Result<Option<Vec<&'a str>>, StoreError> {
    let successes = client.queue(queue).tasks().status(Status::Succeeded).task(name).newest_first();
    Ok(match &successes.max_scan(MAX_SCAN).page(None, 200).await?.tasks[..] {
        [] => history.last_successes(name).and_then(|(start, count)| by_counts(groups, start, count)),
        successes => by_records(groups, successes),
    })
}

fn by_records<'a>(groups: &FailingGroups<'a>, successes: &[TaskSummary]) -> Option<Vec<&'a str>> {
    let start = successes.iter().filter_map(|task| task.finished_at).min()?;
    let mut last_success = HashMap::new();
    for task in successes {
        let last = last_success.entry(task.group.as_deref()).or_default();
        *last = task.finished_at.max(*last);
    }

    let mut failing = Vec::new();
    let mut active = 0;
    for (&name, group) in groups {
        if group.is_stuck() || group.has_failed_after(last_success.get(&Some(name)).copied().flatten()) {
            active += usize::from(last_success.remove(&Some(name)).is_some() || group.is_active_since(start));
            failing.push((name, group));
        }
    }

    // The healthy groups are left. They may just have had no task since an outage began.
    let (healthy, latest) = (last_success.len(), last_success.into_values().max()?);
    let began_later = |group: &FailingGroup<'_>| group.tasks.iter().all(|task| Some(task.enqueued_at) > latest);
    let are_few = active <= FEW + healthy / HEALTHY_PER_FAILING
        && failing.iter().filter(|(_, group)| began_later(group)).count() <= healthy;
    are_few.then(|| failing.into_iter().filter(|(_, group)| group.is_persistent()).map(|(name, _)| name).collect())
}

/// Does the same when the records of the successes have expired, as in a quiet night. The counts do not know their
/// groups, so this compares numbers of tasks.
fn by_counts<'a>(groups: &FailingGroups<'a>, start: Timestamp, succeeded: u64) -> Option<Vec<&'a str>> {
    let tasks = groups.values().flat_map(|group| group.tasks.iter().chain(&group.behind));
    let failing = tasks.filter(|task| task.enqueued_at >= start).count();
    let persistent = groups.iter().filter(|(_, group)| group.is_persistent()).map(|(name, _)| *name);
    (failing <= FEW + usize::try_from(succeeded).ok()? / HEALTHY_PER_FAILING).then(|| persistent.collect())
}
