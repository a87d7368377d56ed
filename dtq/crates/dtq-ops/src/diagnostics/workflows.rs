//! Workflows that cannot continue, could not clean up, or have dealt with an error.

use dtq_core::store::StoreError;
use dtq_core::types::ErrorKind;
use dtq_runtime::client::Client;

use super::failures::{ErrorState, Failures};
use super::finding::{Finding, Kind};
use crate::common::overview::{Overview, QueueState};
use crate::text::phrases::{at_least, count, count_are};

/// Reports workflows that stay blocked.
pub(super) fn blocked(queue: &QueueState, failures: &Failures) -> Option<Finding> {
    let errors: Vec<_> =
        failures.in_queue(&queue.name).filter(|error| error.kind == ErrorKind::Blocked && error.stuck > 0).collect();
    let largest = errors.first()?;
    let workflows = count_are(errors.iter().map(|error| error.stuck).sum(), "workflow");
    let headline = format!("{}{workflows} blocked in {}.", at_least(largest.is_partial), queue.name);
    Some(Finding::new(Kind::BlockedWorkflow, headline).caused_by(largest).fact("Workflow", largest.describe_names()))
}

/// Reports workflows with signals that no worker could read.
pub(super) async fn unreadable_signals(
    client: &Client,
    overview: &Overview,
    queue: &QueueState,
) -> Result<Option<Finding>, StoreError> {
    if queue.stats.unfinished() == 0 {
        return Ok(None);
    }
    let ids = client.store().with_unreadable_signals(&queue.name, overview.sample_size).await?;
    Ok(ids.first().map(|id| {
        let at_least = at_least(ids.len() == overview.sample_size);
        let headline =
            format!("{at_least}{} in {} cannot read a signal.", count(ids.len() as u64, "workflow"), queue.name);
        Finding { example: Some(id.clone()), ..Finding::new(Kind::UnreadableSignal, headline) }
    }))
}

/// Reports the sagas among the dead letters that may have left an effect behind.
pub(super) fn unfinished_sagas(queue: &QueueState, failures: &Failures) -> Option<Finding> {
    let mut errors: Vec<_> = failures.in_queue(&queue.name).collect();
    errors.retain(|error| error.kind == ErrorKind::Cleanup && error.dead_letters.count > 0);
    let largest = errors.first()?;
    let sagas = count(errors.iter().map(|error| error.dead_letters.count).sum(), "saga");
    let at_least = at_least(errors.iter().any(|error| error.is_partial));
    let headline = format!("{at_least}{sagas} in {} could not clean up.", queue.name);
    Some(Finding::new(Kind::UnfinishedSaga, headline).caused_by(largest).fact("Workflow", largest.describe_names()))
}

/// Reports the failures that workflows have dealt with. The errors of undone sagas include those of their steps.
pub(super) fn handled(queue: &QueueState, failures: &Failures) -> Option<Finding> {
    let handled = failures.in_queue(&queue.name).filter(|error| error.state == ErrorState::Handled);
    let (sagas, steps): (Vec<_>, Vec<_>) = handled.partition(|error| error.kind == ErrorKind::Undone);
    let errors = if sagas.is_empty() { &steps } else { &sagas };
    let (largest, name) = (errors.first()?, &queue.name);
    let (at_least, total) = (at_least(largest.is_partial), errors.iter().map(|error| error.count).sum());
    let have = |noun| count(total, noun) + if total == 1 { " has" } else { " have" };
    let headline = if sagas.is_empty() {
        format!("{at_least}{} been handled in {name}.", have("failed step"))
    } else {
        format!("{at_least}{} been undone in {name}.", have("saga"))
    };
    Some(Finding::new(Kind::Handled, headline).caused_by(largest).fact("Task", largest.describe_names()))
}
