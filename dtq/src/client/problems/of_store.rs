//! Problems of the store itself.

use super::{Finding, Kind};
use crate::client::Client;
use crate::client::overview::{Effort, Overview};
use crate::internal::phrases::percent;
use crate::store::StoreError;
use crate::types::WorkerId;

/// The share of the store's memory above which it is reported, in percent.
const NEARLY_FULL: u64 = 90;

pub(super) async fn find(client: &Client, overview: &Overview) -> Result<Vec<Finding>, StoreError> {
    let mut found = Vec::from_iter(memory(overview));
    match client.check().await {
        Ok(warnings) => {
            let headline = "A setting of the store needs attention:";
            found.extend(warnings.into_iter().map(|warning| Finding::new(Kind::Settings, headline, warning.0)));
            found.extend(rejected_writes(client, overview.effort).await?);
        }
        Err(error) if error.is_transient() => return Err(error),
        Err(error) => found.push(Finding::new(Kind::Settings, "No worker can start:", error.to_string())),
    }
    Ok(found)
}

/// Detects a store that replies but rejects writes, because of a full disk, a read-only server or too few replicas.
/// Removing a worker that does not exist is a write without effect.
async fn rejected_writes(client: &Client, effort: Effort) -> Result<Option<Finding>, StoreError> {
    let detail = match client.store().farewell(&WorkerId::random()).await {
        Ok(()) => return Ok(None),
        Err(StoreError::Refused { detail, remedy, .. }) => format!("{detail}{remedy}"),
        Err(error) if error.is_transient() => return Err(error),
        // The user of a dashboard may have the right to read only.
        Err(_) if effort == Effort::Light => return Ok(None),
        Err(error) => error.to_string(),
    };
    Ok(Some(Finding::new(Kind::RejectedWrites, "The store rejects writes:", detail)))
}

fn memory(overview: &Overview) -> Option<Finding> {
    let used = overview.memory().map(|(used, limit)| percent(used, limit)).filter(|used| *used > NEARLY_FULL)?;
    let headline = format!("{} uses {used} % of its memory.", overview.store.product);
    Some(Finding::new(Kind::Memory, headline, "A full server refuses new tasks."))
}
