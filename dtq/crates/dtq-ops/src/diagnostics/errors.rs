//! Turns the errors that need attention into findings.

use dtq_core::store::StoreError;
use dtq_core::types::{ErrorKind, Timestamp};
use dtq_runtime::client::Client;
use dtq_runtime::registry::definition::Definition;

use super::failures::{CommonError, ErrorState, Failures, MIN_FAILURES, is_broken};
use super::finding::{Finding, Kind};
use crate::common::overview::{Overview, QueueState};
use crate::text::phrases::{at_least, count_are, duration, number};

/// How many findings of each kind a queue has at most. The Failures page lists all errors.
const MAX_REPORTED: usize = 3;

/// Returns a finding for each error of a queue that is failing, or that has left tasks to retry or requeue. If a
/// task or a version has several errors, the most urgent one stands for all.
pub(super) fn find(queue: &QueueState, failures: &Failures, now: Timestamp) -> Vec<Finding> {
    // These have findings with their own remedies.
    let is_reported_elsewhere = |error: &CommonError| {
        matches!(error.kind, ErrorKind::Blocked | ErrorKind::Cleanup)
            || (error.kind.postpones() && error.unfinished > 0)
    };
    let mut found: Vec<Finding> = Vec::new();
    let errors = failures.in_queue(&queue.name).filter(|error| !is_reported_elsewhere(error));
    for finding in errors.filter_map(|error| finding_of(error, now)) {
        let is_repeat =
            finding.kind <= Kind::FailingTask && found.iter().any(|other| other.headline == finding.headline);
        if !is_repeat && found.iter().filter(|other| other.kind == finding.kind).count() < MAX_REPORTED {
            found.push(finding);
        }
    }
    found
}

/// Reports a task name that keeps failing permanently without leaving a record, so that only its counts show it.
pub(super) async fn unrecorded(
    client: &Client,
    queue: &QueueState,
    failures: &Failures,
) -> Result<Option<Finding>, StoreError> {
    let last_minutes: u64 = queue.minutes.iter().rev().take(5).map(|point| point.counts.failed).sum();
    if last_minutes == 0 || queue.stats.failed < MIN_FAILURES {
        return Ok(None);
    }
    let (time, mut tasks) = client.queue(&queue.name).task_counts().await?;
    let is_recorded = |name: &String| {
        failures.in_queue(&queue.name).any(|error| error.state != ErrorState::Old && error.names.contains(name))
    };
    tasks.retain(|name, counts| counts.failed >= MIN_FAILURES && is_broken(counts) && !is_recorded(name));
    for (name, counts) in tasks {
        // If its records are normally kept, an operator has requeued or purged them.
        let definition = Definition::find(client, None, &name).await?;
        if !definition.is_unknown && definition.policy.retention >= time {
            continue;
        }
        let finding = Finding::new(Kind::FailingTask, format!("{name} is failing in {}.", queue.name));
        let failed = format!("{} in the last {}, which left no record", number(counts.failed), duration(time));
        return Ok(Some(finding.fact("Failed", failed)));
    }
    Ok(None)
}

fn finding_of(error: &CommonError, now: Timestamp) -> Option<Finding> {
    let CommonError { queue, retries, dead_letters, .. } = error;
    let left = |tasks, noun| format!("{}{}", at_least(error.is_partial), count_are(tasks, noun));
    let (kind, headline) = match (error.state, error.suspected_version()) {
        (ErrorState::Failing, _) if error.unfinished_saga.is_some() => {
            (Kind::UnfinishedSaga, format!("A saga's cleanup has failed in {queue}."))
        }
        (ErrorState::Failing, Some(version)) => {
            (Kind::FailingVersion, format!("Version {version} is failing in {queue}."))
        }
        (ErrorState::Failing, None) => match error.only_name() {
            Some(name) => (Kind::FailingTask, format!("{name} is failing in {queue}.")),
            None => (Kind::FailingTask, format!("Several tasks are failing in {queue}.")),
        },
        (ErrorState::Recovering, _) if error.can_requeue => {
            (Kind::DeadLetters, format!("{} left in {queue}.", left(dead_letters.count, "dead letter")))
        }
        (ErrorState::Recovering, _) if retries.count > 0 => {
            (Kind::AwaitingRetry, format!("{} still waiting for a retry in {queue}.", left(retries.count, "task")))
        }
        _ => return None,
    };
    let finding = Finding::new(kind, headline).caused_by(error);
    Some(Finding { facts: error.facts(now), error: Some(error.clone()), ..finding })
}

/// Adds the error of the paused tasks to the finding about their pause, so that the overview still names the cause.
pub(super) fn explain_pauses(found: &mut [Finding], overview: &Overview, queue: &QueueState, failures: &Failures) {
    for finding in found {
        let is_paused_by_it = |error: &&CommonError| match finding.kind {
            // A queue that was paused for another reason usually has a few retries too.
            Kind::Paused => error.count >= MIN_FAILURES,
            Kind::PausedGroup => error.group.as_slice() == finding.groups,
            Kind::Stopped => finding.task.as_ref().is_some_and(|task| error.names.contains(task)),
            _ => false,
        };
        // An error that still needs a repair comes first.
        let is_harmless = |error: &&CommonError| error.count < MIN_FAILURES || error.is_version_replaced(overview);
        let paused = failures.in_queue(&queue.name).filter(|error| error.state == ErrorState::Paused);
        if let Some(error) = paused.filter(is_paused_by_it).min_by_key(is_harmless) {
            *finding = finding.clone().caused_by(error);
            finding.reported_remedy = if error.is_version_replaced(overview) { None } else { Some(error.repair()) };
        }
    }
}

/// Reports tasks that a worker has postponed, because it cannot decrypt or decode them.
pub(super) fn postponed(queue: &QueueState, failures: &Failures) -> Vec<Finding> {
    let mut found = Vec::new();
    for (error_kind, kind, awaited) in [
        (ErrorKind::MissingKey, Kind::MissingKey, "an encryption key"),
        (ErrorKind::Undecodable, Kind::Undecodable, "a compatible worker"),
    ] {
        let errors: Vec<_> =
            failures.in_queue(&queue.name).filter(|error| error.kind == error_kind && error.unfinished > 0).collect();
        let Some(largest) = errors.first() else { continue };

        let tasks = count_are(errors.iter().map(|error| error.unfinished).sum(), "task");
        let headline = format!("{}{tasks} waiting for {awaited} in {}.", at_least(largest.is_partial), queue.name);
        found.push(Finding::new(kind, headline).caused_by(largest).fact("Task", largest.describe_names()));
    }
    found
}
