//! Problems of the store itself.

use dtq_core::store::StoreError;
use dtq_core::types::WorkerId;
use dtq_runtime::client::Client;

use super::{Finding, Kind};
use crate::common::overview::{CheckDepth, Overview};
use crate::text::phrases::percent;

/// The share of the store's memory above which it is reported, in percent.
const MAX_MEMORY_PERCENT: u64 = 90;

pub(super) async fn find(client: &Client, overview: &Overview) -> Result<Vec<Finding>, StoreError> {
    let mut found = Vec::from_iter(memory(overview));
    match client.check().await {
        Ok(warnings) => {
            let headline = "A store setting needs attention:";
            found.extend(warnings.into_iter().map(|warning| Finding::new(Kind::Settings, headline, warning.message)));
            found.extend(match &overview.fleet_error {
                Some(error) => Some(Finding::new(
                    Kind::Unavailable,
                    "The lists of queues and workers cannot be read.",
                    error.to_string(),
                )),
                None => rejected_writes(client, overview.depth).await?,
            });
        }
        Err(error @ StoreError::Refused { .. }) => found.push(writes_finding(error)),
        Err(error) if error.is_transient() => return Err(error),
        Err(error) => found.push(Finding::new(Kind::Settings, "No worker can start:", error.to_string())),
    }
    Ok(found)
}

/// Detects a store that replies but rejects writes, because of a full disk, a read-only server or too few replicas.
/// Removing a worker that does not exist is a write without effect.
async fn rejected_writes(client: &Client, depth: CheckDepth) -> Result<Option<Finding>, StoreError> {
    match client.store().deregister(WorkerId::random().as_str()).await {
        Ok(()) => Ok(None),
        Err(error @ StoreError::Refused { .. }) => Ok(Some(writes_finding(error))),
        Err(error) if error.is_transient() => Err(error),
        // The user of a dashboard may have the right to read only.
        Err(_) if depth == CheckDepth::Light => Ok(None),
        Err(error) => Ok(Some(writes_finding(error))),
    }
}

fn writes_finding(error: StoreError) -> Finding {
    let (detail, store_remedy) = match error {
        StoreError::Refused { detail, remedy, .. } => (detail, remedy.strip_prefix("; ")),
        error => (error.to_string(), None),
    };
    Finding {
        reported_remedy: store_remedy.map(str::to_owned),
        ..Finding::new(Kind::RejectedWrites, "The store rejects writes:", detail)
    }
}

fn memory(overview: &Overview) -> Option<Finding> {
    let used = overview.memory().map(|(used, limit)| percent(used, limit)).filter(|used| *used > MAX_MEMORY_PERCENT)?;
    let headline = format!("{} is using {used}% of its memory limit.", overview.store.product);
    Some(Finding::new(Kind::Memory, headline, "When it is full, it rejects new tasks."))
}
