//! Turns the errors that need attention into findings.

use dtq_core::types::{ErrorKind, Timestamp};

use super::{ErrorState, Failures, OngoingError};
use crate::common::overview::{Overview, QueueState};
use crate::diagnostics::incident::{Cause, MIN_FAILURES};
use crate::diagnostics::recovery::last_failure;
use crate::diagnostics::{Finding, Kind};
use crate::text::phrases::{count_are, list, minute};

/// How many findings of each kind a queue has at most, besides the one for its incident. The Failures page lists all errors.
const MAX_REPORTED: usize = 3;

/// Returns a finding for each significant error of a queue.
///
/// `by_counts` is what the numbers of failed attempts have shown. That also covers tasks that are not retried, but names only
/// one cause. It is left out if it would repeat one of the errors.
pub(in crate::diagnostics) fn retries(
    queue: &QueueState,
    failures: &Failures,
    by_counts: Option<Finding>,
    now: Timestamp,
) -> Vec<Finding> {
    // Blocked workflows and postponed tasks have findings with their own remedies.
    let is_reported_here = |error: &&OngoingError| {
        error.state != ErrorState::Minor && error.kind != ErrorKind::Blocked && !error.kind.postpones()
    };
    let errors: Vec<_> = failures.in_queue(&queue.name).filter(is_reported_here).collect();
    let repeated = by_counts.as_ref().and_then(|finding| errors.iter().position(|error| repeats(finding, error)));
    let failing_queue = by_counts.as_ref().filter(|finding| finding.kind == Kind::Failing);

    let mut found: Vec<Finding> = Vec::new();
    for (index, error) in errors.into_iter().enumerate() {
        let Some(mut finding) = finding_of(error, now) else { continue };
        let replaces_counts = repeated == Some(index);
        if finding.kind == Kind::FailingTask
            && let Some(Finding { incident, cause, .. }) = failing_queue
        {
            if replaces_counts {
                // A large share of the queue is failing, which is more urgent, and the counts know since when.
                finding.kind = Kind::Failing;
                finding.incident.clone_from(incident);
            } else if repeated.is_none() && cause.as_ref().is_some_and(|cause| cause.error == error.describe_error()) {
                // An incident with dead letters also speaks for the retries with its error.
                continue;
            }
        }
        if replaces_counts || found.iter().filter(|other| other.kind == finding.kind).count() < MAX_REPORTED {
            found.push(finding);
        }
    }
    if repeated.is_none() {
        found.extend(by_counts);
    }
    found
}

/// Returns true if a finding is about this error, and has nothing to requeue.
fn repeats(finding: &Finding, error: &OngoingError) -> bool {
    let has_dead_letters = finding.incident.as_ref().is_some_and(|incident| incident.dead_letters > 0);
    if has_dead_letters || finding.workflows.is_some() {
        return false;
    }
    if let Some(task) = &finding.task {
        return error.names.contains(task);
    }
    match (&finding.cause, &error.pattern) {
        (Some(cause), Some(pattern)) => cause.error == *pattern,
        _ => true,
    }
}

fn finding_of(error: &OngoingError, now: Timestamp) -> Option<Finding> {
    let mut finding = match error.state {
        ErrorState::Failing => failing(error),
        ErrorState::Recovering if error.retrying > 0 => recovering(error, now),
        // `explain_pauses` covers the paused ones.
        ErrorState::Recovering | ErrorState::Paused | ErrorState::Minor => return None,
    };

    let blocked = error.describe_blocked();
    if !blocked.is_empty() {
        finding.detail += &format!(" This blocks {blocked}.");
    }
    finding.detail += &last_failure(error.last_failure_at, now);
    finding.cause = Some(cause_of(error));
    finding.task = error.only_name().map(str::to_owned);
    finding.group.clone_from(&error.group);
    finding.error = Some(error.clone());
    Some(finding)
}

fn cause_of(error: &OngoingError) -> Cause {
    Cause::new(error.describe_error(), error.describe_tasks(), error.example.clone())
}

/// Adds the error of the paused tasks to the finding about their pause, so that the overview still names the cause.
pub(in crate::diagnostics) fn explain_pauses(
    found: &mut [Finding],
    overview: &Overview,
    queue: &QueueState,
    failures: &Failures,
) {
    for finding in found {
        let is_paused_by_it = |error: &&OngoingError| match finding.kind {
            // A queue that was paused for another reason usually has a few retries too.
            Kind::Paused => error.count >= MIN_FAILURES,
            Kind::PausedGroup => error.group == finding.group,
            Kind::Stopped => finding.task.as_ref().is_some_and(|task| error.names.contains(task)),
            _ => false,
        };
        // An error that still needs a repair comes first.
        let is_harmless = |error: &&OngoingError| error.count < MIN_FAILURES || error.is_version_replaced(overview);
        if let Some(error) = failures.in_queue(&queue.name).filter(is_paused_by_it).min_by_key(is_harmless) {
            finding.cause = Some(cause_of(error));
            if error.is_version_replaced(overview) {
                finding.detail += " The version that had this error has been replaced.";
            } else {
                finding.detail += &format!(" Resume only after you {}.", error.repair());
            }
        }
    }
}

fn failing(error: &OngoingError) -> Finding {
    let (kind, subject) = if let Some(group) = &error.group {
        (Kind::FailingGroup, format!("The group {group:?} is"))
    } else if let Some(version) = &error.suspected_version {
        (Kind::FailingVersion, format!("Version {version} is"))
    } else if let Some(name) = error.only_name() {
        (Kind::FailingTask, format!("The task {name} is"))
    } else {
        (Kind::FailingTask, "Several tasks are".to_owned())
    };
    let detail = format!("{} will be retried.", error.describe_tasks());
    Finding::new(kind, format!("{subject} failing in {}.", error.queue), detail)
}

fn recovering(error: &OngoingError, now: Timestamp) -> Finding {
    let at_least = if error.is_partial { "At least " } else { "" };
    let headline =
        format!("{at_least}{} still waiting for a retry in {}.", count_are(error.retrying, "task"), error.queue);
    let last_due = minute(error.last_due_at.unwrap_or(now), now);
    let names = list(&error.names);
    let group = error.group.as_ref().map(|group| format!(" in the group {group:?}")).unwrap_or_default();
    let detail =
        format!("The error of {names}{group} seems to be gone, but the last retry is not due until {last_due}.");
    Finding::new(Kind::AwaitingRetry, headline, detail)
}

/// Reports tasks that a worker has postponed, because it cannot decrypt or decode them.
pub(in crate::diagnostics) fn postponed(queue: &QueueState, failures: &Failures) -> Vec<Finding> {
    let mut found = Vec::new();
    for (error_kind, kind, awaited) in [
        (ErrorKind::MissingKey, Kind::MissingKey, "an encryption key"),
        (ErrorKind::Undecodable, Kind::Undecodable, "a compatible worker"),
    ] {
        let errors: Vec<_> = failures.in_queue(&queue.name).filter(|error| error.kind == error_kind).collect();
        let Some(largest) = errors.first() else { continue };

        let at_least = if largest.is_partial { "At least " } else { "" };
        let tasks = count_are(errors.iter().map(|error| error.count).sum(), "task");
        let headline = format!("{at_least}{tasks} waiting for {awaited} in {}.", queue.name);
        let cause = Cause::new(largest.message.clone(), largest.names.join(", "), largest.example.clone());
        found.push(Finding { cause: Some(cause), ..Finding::new(kind, headline, "Waiting does not use up attempts.") });
    }
    found
}
