//! Turns the errors that need attention into findings.

use dtq_core::store::StoreError;
use dtq_core::types::{ErrorKind, Timestamp};
use dtq_runtime::client::Client;
use dtq_runtime::registry::definition::Definition;

use super::failures::{CommonError, ErrorState, Failures, MIN_FAILURES, is_broken};
use super::finding::{Cause, Finding, Kind};
use crate::common::overview::{Overview, QueueState};
use crate::text::phrases::{ago, at_least, count, count_are, duration, list, minute, time_of_day};

/// How many findings of each kind a queue has at most. The Failures page lists all errors.
const MAX_REPORTED: usize = 3;

/// Returns a finding for each error of a queue that is failing, or that has left tasks to retry or requeue.
pub(super) fn find(queue: &QueueState, failures: &Failures, now: Timestamp) -> Vec<Finding> {
    // These have findings with their own remedies.
    let is_reported_elsewhere = |error: &CommonError| {
        matches!(error.kind, ErrorKind::Blocked | ErrorKind::Cleanup)
            || (error.kind.postpones() && error.unfinished > 0)
    };
    let mut found: Vec<Finding> = Vec::new();
    let errors = failures.in_queue(&queue.name).filter(|error| !is_reported_elsewhere(error));
    for finding in errors.filter_map(|error| finding_of(error, now)) {
        if found.iter().filter(|other| other.kind == finding.kind).count() < MAX_REPORTED {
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
        let failed = count(counts.failed, "task");
        let detail = format!("{failed} failed permanently in the last {}, and left no record.", duration(time));
        let headline = format!("The task {name} is failing in {}.", queue.name);
        return Ok(Some(Finding::new(Kind::FailingTask, headline, detail)));
    }
    Ok(None)
}

fn finding_of(error: &CommonError, now: Timestamp) -> Option<Finding> {
    let mut finding = match error.state {
        ErrorState::Failing => failing(error),
        ErrorState::Recovering if error.retries.count > 0 => awaiting_retry(error, now),
        ErrorState::Recovering if error.can_requeue => awaiting_requeue(error),
        // `explain_pauses` covers the paused ones.
        ErrorState::Recovering | ErrorState::Paused | ErrorState::Minor | ErrorState::Old => return None,
    };

    let blocked = error.describe_blocked();
    if !blocked.is_empty() {
        finding.detail += &format!(" This blocks {blocked}.");
    }
    if let Some(at) = error.last_failure_at {
        finding.detail += &format!(" The last failure was at {}, {}.", time_of_day(at), ago(at, now));
    }
    finding.cause = Some(Cause::pattern_of(error));
    finding.group.clone_from(&error.group);
    finding.error = Some(error.clone());
    Some(finding)
}

fn failing(error: &CommonError) -> Finding {
    let (kind, subject) = if let Some(group) = &error.group {
        (Kind::FailingGroup, format!("The group {group:?} is"))
    } else if let Some(version) = error.suspected_version() {
        (Kind::FailingVersion, format!("Version {version} is"))
    } else if let Some(name) = error.only_name() {
        (Kind::FailingTask, format!("The task {name} is"))
    } else {
        (Kind::FailingTask, "Several tasks are".to_owned())
    };
    let detail = format!("{} failed: {}.", error.describe_tasks(), error.describe_outcomes());
    Finding::new(kind, format!("{subject} failing in {}.", error.queue), detail)
}

fn awaiting_retry(error: &CommonError, now: Timestamp) -> Finding {
    let tasks = count_are(error.retries.count, "task");
    let headline = format!("{}{tasks} still waiting for a retry in {}.", at_least(error.is_partial), error.queue);
    let last_due = minute(error.last_due_at.unwrap_or(now), now);
    let detail =
        format!("The error of {} seems to be gone, but the last retry is not due until {last_due}.", subject(error));
    Finding::new(Kind::AwaitingRetry, headline, detail)
}

fn awaiting_requeue(error: &CommonError) -> Finding {
    let letters = count_are(error.dead_letters.count, "dead letter");
    let headline = format!("{}{letters} left in {}.", at_least(error.is_partial), error.queue);
    Finding::new(Kind::Failed, headline, format!("The error of {} has stopped.", subject(error)))
}

/// Formats `charge and refund`, or `deliver in the group "acme"`.
fn subject(error: &CommonError) -> String {
    let group = error.group.as_ref().map(|group| format!(" in the group {group:?}")).unwrap_or_default();
    format!("{}{group}", list(&error.names))
}

/// Adds the error of the paused tasks to the finding about their pause, so that the overview still names the cause.
pub(super) fn explain_pauses(found: &mut [Finding], overview: &Overview, queue: &QueueState, failures: &Failures) {
    for finding in found {
        let is_paused_by_it = |error: &&CommonError| match finding.kind {
            // A queue that was paused for another reason usually has a few retries too.
            Kind::Paused => error.count >= MIN_FAILURES,
            Kind::PausedGroup => error.group == finding.group,
            Kind::Stopped => finding.task.as_ref().is_some_and(|task| error.names.contains(task)),
            _ => false,
        };
        // An error that still needs a repair comes first.
        let is_harmless = |error: &&CommonError| error.count < MIN_FAILURES || error.is_version_replaced(overview);
        let paused = failures.in_queue(&queue.name).filter(|error| error.state == ErrorState::Paused);
        if let Some(error) = paused.filter(is_paused_by_it).min_by_key(is_harmless) {
            finding.cause = Some(Cause::pattern_of(error));
            if error.is_version_replaced(overview) {
                finding.detail += " The version that had this error has been replaced.";
            } else {
                finding.detail += &format!(" Resume only after you {}.", error.repair());
            }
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
        let finding = Finding::new(kind, headline, "Waiting does not use up attempts.");
        found.push(Finding { cause: Some(Cause::message_of(largest)), ..finding });
    }
    found
}
