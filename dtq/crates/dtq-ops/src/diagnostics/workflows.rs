//! Workflows that cannot continue or could not clean up.

use dtq_core::store::StoreError;
use dtq_core::types::ErrorKind;
use dtq_runtime::client::Client;

use super::failures::Failures;
use super::finding::{Cause, Finding, Kind};
use crate::common::overview::{Overview, QueueState};
use crate::text::phrases::{at_least, count, count_are};

/// Reports workflows that stay blocked.
pub(super) fn blocked(queue: &QueueState, failures: &Failures) -> Option<Finding> {
    let errors: Vec<_> = failures.blocked().filter(|error| error.queue == queue.name).collect();
    let largest = errors.first()?;
    let workflows = count_are(errors.iter().map(|error| error.stuck).sum(), "workflow");
    let headline = format!("{}{workflows} blocked in {}.", at_least(largest.is_partial), queue.name);
    let finding = Finding::new(Kind::BlockedWorkflow, headline, "Workers keep retrying, and nothing is lost.");
    Some(Finding { cause: Some(Cause::message_of(largest)), example: Some(largest.example.clone()), ..finding })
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
        let finding = Finding::new(
            Kind::UnreadableSignal,
            headline,
            "The signal is kept, and is offered to each new version. Deadlines keep running.",
        );
        Finding { example: Some(id.clone()), ..finding }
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
    let detail = "A compensation or a final step has failed, or the effect of a step is in doubt.";
    let finding = Finding::new(Kind::UnfinishedSaga, headline, detail);
    Some(Finding { cause: Some(Cause::message_of(largest)), example: largest.dead_letters.latest.clone(), ..finding })
}
