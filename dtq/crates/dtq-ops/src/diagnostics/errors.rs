//! Turns the errors that need attention into findings.

use dtq_core::types::{ErrorKind, QueueName, Timestamp};

use super::failures::{CommonError, ErrorState, Failures};
use super::finding::{Finding, Kind};
use crate::common::overview::QueueState;
use crate::text::phrases::{at_least, count_are, minute};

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
    let unrecorded = failures.unrecorded.iter().filter(|(own, ..)| *own == queue.name).map(|(_, task, outage)| {
        let (kind, headline) = failing(&queue.name, Some(task), outage.suspect.as_ref().map(|own| own.name.as_str()));
        let failed =
            format!("attempts of {task} since {}; no stored task has their error", minute(outage.time.start, now));
        Finding::new(kind, headline).fact("Failed", failed)
    });
    for finding in errors.filter_map(|error| finding_of(error, now)).chain(unrecorded) {
        let is_repeat =
            finding.kind <= Kind::FailingTask && found.iter().any(|other| other.headline == finding.headline);
        if !is_repeat && found.iter().filter(|other| other.kind == finding.kind).count() < MAX_REPORTED {
            found.push(finding);
        }
    }
    found
}

fn failing(queue: &QueueName, task: Option<&str>, version: Option<&str>) -> (Kind, String) {
    match (version, task) {
        (Some(version), _) => (Kind::FailingVersion, format!("Version {version} is failing in {queue}.")),
        (None, Some(task)) => (Kind::FailingTask, format!("{task} is failing in {queue}.")),
        (None, None) => (Kind::FailingTask, format!("Several tasks are failing in {queue}.")),
    }
}

fn finding_of(error: &CommonError, now: Timestamp) -> Option<Finding> {
    let CommonError { queue, retries, dead_letters, .. } = error;
    let left = |tasks, noun| format!("{}{}", at_least(error.is_partial), count_are(tasks, noun));
    let (kind, headline) = match error.state {
        ErrorState::Failing if error.unfinished_saga.is_some() => {
            (Kind::UnfinishedSaga, format!("A saga's cleanup has failed in {queue}."))
        }
        ErrorState::Failing => failing(queue, error.only_name(), error.suspected_version()),
        ErrorState::Recovering if error.can_requeue => {
            (Kind::DeadLetters, format!("{} left in {queue}.", left(dead_letters.count, "dead letter")))
        }
        ErrorState::Recovering if retries.count > 0 => {
            (Kind::AwaitingRetry, format!("{} still waiting for a retry in {queue}.", left(retries.count, "task")))
        }
        _ => return None,
    };
    let finding = Finding::new(kind, headline).caused_by(error);
    Some(Finding { facts: error.facts(now), error: Some(error.clone()), ..finding })
}

/// Adds the error of the paused tasks to the finding about their pause, so that the overview still names the cause.
pub(super) fn explain_pauses(found: &mut [Finding], queue: &QueueState, failures: &Failures) {
    for finding in found {
        let is_paused_by_it = |error: &&CommonError| match finding.kind {
            // A queue that was paused for another reason usually has a few retries too.
            Kind::Paused => error.is_incident(),
            Kind::PausedGroup => error.group.as_slice() == finding.groups,
            Kind::Stopped => {
                error.is_incident() && finding.task.as_ref().is_some_and(|task| error.names.contains(task))
            }
            _ => false,
        };
        // An error that still needs a repair comes first.
        let is_harmless = |error: &&CommonError| !error.is_incident() || error.is_over();
        let paused = failures.in_queue(&queue.name).filter(|error| error.state == ErrorState::Paused);
        if let Some(error) = paused.filter(is_paused_by_it).min_by_key(is_harmless) {
            *finding = finding.clone().caused_by(error);
            finding.reported_remedy = if error.is_over() { None } else { Some(error.repair()) };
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
