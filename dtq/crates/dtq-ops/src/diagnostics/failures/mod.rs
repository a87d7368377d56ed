//! What is failing: the tasks whose last attempt failed, grouped by their error.
//!
//! `sample.rs` reads the retries and the dead letters, `grouping.rs` sorts them by their error, and `isolation.rs`
//! finds the groups that fail while the others succeed. `history.rs` reads how often the workers have had each error,
//! and `rule.rs` decides whether that is a problem. `investigation.rs` puts this together. The Overview, the Failures
//! page, `doctor`, the `failures` command and the metrics all show that result.

mod error;
mod grouping;
mod history;
mod investigation;
mod isolation;
mod rule;
mod sample;
mod steps;

use std::cmp::Reverse;
use std::collections::HashSet;

use dtq_core::store::StoreError;
use dtq_core::types::{QueueName, SeriesSpan, TaskSummary};
use dtq_runtime::admin::outcomes::Outcomes;
use dtq_runtime::admin::unavailable::Unavailable;
use dtq_runtime::client::Client;
use dtq_runtime::registry::definition::Definition;
#[cfg(feature = "web")]
pub(crate) use error::PauseScope;
pub(crate) use error::{CommonError, ErrorState, Selection};
use history::{History, Outage};
#[cfg(feature = "web")]
pub(crate) use investigation::MAX_SHOWN;
use investigation::{Investigation, LONG_QUIET, max_inspected};
use sample::{Sample, examples, failed_at, failed_lately};

use crate::common::overview::{CheckDepth, Overview, QueueState, read_each};

/// The errors of all queues.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// The most urgent first.
    pub(crate) errors: Vec<CommonError>,
    /// The task names that are failing although no record shows it, because those are deleted at once.
    pub(super) unrecorded: Vec<(QueueName, String, Outage)>,
    /// The queues whose tasks could not be listed.
    pub(crate) unreadable: Vec<(QueueName, StoreError)>,
}

impl Failures {
    /// Reads the failed tasks. Returns an error if the store does not reply.
    pub(crate) async fn read(client: &Client, overview: &Overview) -> Result<Self, StoreError> {
        let mut failures = Self::default();
        let results = read_each(&overview.queues, |queue| errors_of(client, overview, queue)).await;
        for (queue, result) in overview.queues.iter().zip(results) {
            match result {
                Ok(found) => {
                    failures.errors.extend(found.errors);
                    failures.unrecorded.extend(found.unrecorded);
                }
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => failures.unreadable.push((queue.name.clone(), error)),
            }
        }
        failures.errors.sort_by_key(CommonError::urgency);
        Ok(failures)
    }

    /// Returns the queues that are missing from the errors.
    pub(crate) fn unavailable(&self, overview: &Overview) -> Unavailable {
        let unreadable = self.unreadable.iter().map(|(queue, error)| (queue.as_str(), error));
        Unavailable(
            overview.missing().chain(unreadable).map(|(name, error)| (name.to_owned(), error.clone())).collect(),
        )
    }

    /// Returns the groups that fail while the others succeed, the most affected first.
    pub(super) fn isolated_groups(&self, queue: &QueueName) -> Vec<String> {
        let mut seen = HashSet::new();
        let isolated = self.in_queue(queue).filter(|error| error.state == ErrorState::Isolated);
        isolated.filter_map(|error| error.group.clone()).filter(|group| seen.insert(group.clone())).collect()
    }

    /// Returns the number of errors for which a person must act.
    #[cfg(feature = "web")]
    pub(crate) fn problems(&self) -> u64 {
        self.errors.iter().filter(|error| error.is_problem()).count() as u64
    }

    pub(super) fn in_queue<'a>(&'a self, queue: &'a QueueName) -> impl Iterator<Item = &'a CommonError> {
        self.errors.iter().filter(move |error| error.queue == *queue)
    }
}

async fn errors_of(client: &Client, overview: &Overview, queue: &QueueState) -> Result<Failures, StoreError> {
    let horizon = overview.now().minus(SeriesSpan::EightHours.length());
    let mut recent = Sample::default();
    let mut old = Sample::default();
    if has_retries(queue) {
        recent = Sample::read_unfinished(client, queue, sample_size(overview, has_retries), overview.now()).await?;
    }
    if has_permanent_failures(queue) {
        let size = sample_size(overview, has_permanent_failures);
        old = recent.add_finished(client, queue, size, horizon, overview.depth).await?;
    }

    let mut names = failing_names(client, queue, &recent).await?;
    names.truncate(max_inspected(overview));
    let history = History::read(client, overview, &queue.name, names.clone()).await?;
    let investigation = Investigation { client, overview, queue, history: &history, horizon };
    let mut errors = investigation.recent_errors(&recent).await?;
    errors.extend(investigation.old_errors(&old));
    if overview.depth == CheckDepth::Full && queue.stats.expired > 0 {
        // They are only described. The check of the queue decides whether they are a problem.
        errors.extend(investigation.old_errors(&Sample::read_expired(client, queue).await?));
    }
    errors.sort_by_key(CommonError::urgency);
    for error in
        errors.iter_mut().take(max_inspected(overview)).filter(|error| error.has_workflows && error.can_requeue)
    {
        let is_selected = |task: &&TaskSummary| error.dead_letters.filter.matches(task, overview.now());
        let letters = Vec::from_iter(recent.tasks.iter().chain(&old.tasks).filter(is_selected));
        check_requeue(client, error, &letters).await?;
    }

    let is_explained =
        |name: &String| errors.iter().any(|error| error.state != ErrorState::Old && error.names.contains(name));
    let mut unrecorded = Vec::new();
    for name in names.into_iter().filter(|name| !is_explained(name)) {
        let Some(outage) = history.outage(std::slice::from_ref(&name), &Outcomes::failures, true) else { continue };
        // If its records are normally kept, an operator has requeued or purged them.
        let is_current = !outage.is_over && overview.now().since(outage.time.end) < LONG_QUIET;
        if is_current && !keeps_records(&Definition::find(client, None, &name).await?) {
            unrecorded.push((queue.name.clone(), name, outage));
        }
    }
    Ok(Failures { unrecorded, errors, unreadable: Vec::new() })
}

fn keeps_records(task: &Definition) -> bool {
    !task.is_unknown && (task.policy.dead_letter || task.policy.retention >= LONG_QUIET)
}

/// Returns the task names to judge: those with most failures in the last minutes, and then the latest of the sample.
async fn failing_names(client: &Client, queue: &QueueState, sample: &Sample) -> Result<Vec<String>, StoreError> {
    let mut names = Vec::new();
    if queue.minutes.iter().rev().take(6).any(|point| point.counts.failures() > 0) {
        let mut counts = Vec::from_iter(client.queue(&queue.name).task_counts().await?.1);
        counts.sort_by_key(|(_, counts)| Reverse(counts.failures()));
        names.extend(counts.into_iter().take_while(|(_, counts)| counts.failures() > 0).map(|(name, _)| name));
    }
    let mut tasks = Vec::from_iter(&sample.tasks);
    tasks.sort_by_key(|task| failed_at(task).map(Reverse));
    let mut seen = HashSet::new();
    let all = names.iter().chain(tasks.iter().map(|task| &task.task));
    Ok(all.filter(|name| seen.insert(*name)).cloned().collect())
}

/// Finds out whether a plain requeue applies to the dead letters of an error, from the histories of a few.
async fn check_requeue(client: &Client, error: &mut CommonError, letters: &[&TaskSummary]) -> Result<(), StoreError> {
    let (mut refusal, mut can_requeue) = (None, false);
    for letter in examples(letters) {
        let own = if letter.policy.workflow { client.requeue_refusal(&letter.id).await? } else { None };
        can_requeue |= own.is_none();
        refusal = refusal.or(own);
    }
    if let Some(refusal) = refusal.map(|refusal| refusal.to_string()) {
        let reason = refusal.trim_start_matches("not requeued: ");
        error.can_requeue = can_requeue;
        error.requeue_refusal = Some(if can_requeue { format!("some of them: {reason}") } else { reason.to_owned() });
    }
    Ok(())
}

fn has_retries(queue: &QueueState) -> bool {
    queue.failing_for.is_some() || queue.stats.retrying > 0
}

fn has_permanent_failures(queue: &QueueState) -> bool {
    queue.stats.dead_letters > 0 || failed_lately(queue) > 0
}

/// Returns how many tasks of one status to read. A view that is refreshed divides its budget among the queues that need
/// it.
fn sample_size(overview: &Overview, is_read: fn(&QueueState) -> bool) -> usize {
    let queues = overview.queues.iter().filter(|queue| is_read(queue)).count();
    match overview.depth {
        CheckDepth::Full => 10_000,
        CheckDepth::Light => (2000 / queues.max(1)).clamp(20, 1000),
    }
}
