//! Problems of the store itself, and their remedies on each kind of store.

use dtq_core::store::{StoreError, StoreKind, StoreLocation, StoreWarning};
use dtq_core::types::{QueueName, WorkerId};
use dtq_runtime::client::Client;

use super::finding::{Finding, Kind};
use crate::common::overview::{CheckDepth, Overview};
use crate::text::phrases::percent;

/// The share of the store's memory above which it is reported, in percent.
const MAX_MEMORY_PERCENT: u64 = 90;

pub(super) async fn find(client: &Client, overview: &Overview) -> Result<Vec<Finding>, StoreError> {
    let mut found = Vec::from_iter(memory(overview));
    match client.check().await {
        Ok(warnings) => {
            found.extend(warnings.into_iter().map(from_warning));
            if let Some(error) = &overview.fleet_error {
                let headline = "The lists of queues and workers cannot be read.";
                found.push(from_error(client, Kind::Unreadable, headline, error));
            } else {
                found.extend(rejected_writes(client, overview.depth).await?);
            }
        }
        Err(error @ StoreError::Refused { .. }) => found.push(writes_finding(client, &error)),
        Err(error) if error.is_transient() => return Err(error),
        Err(error) => found.push(from_error(client, Kind::Unusable, "No worker can start.", &error)),
    }
    Ok(found)
}

pub(super) fn unreadable_queue(client: &Client, queue: &QueueName, error: &StoreError) -> Finding {
    from_error(client, Kind::Unreadable, &format!("{queue} cannot be read."), error).in_queue(queue)
}

fn from_warning(StoreWarning { message, remedy, stalls_work, .. }: StoreWarning) -> Finding {
    let finding = if stalls_work {
        Finding::new(Kind::StoreStalled, "Work is stalled in the store.")
    } else {
        Finding::new(Kind::StoreWarning, "The store is at risk.")
    };
    Finding { cause: Some(message), reported_remedy: Some(remedy), ..finding }
}

fn from_error(client: &Client, kind: Kind, headline: &str, error: &StoreError) -> Finding {
    let remedy = remedy(client.store().location(), error).to_owned();
    Finding { cause: Some(error.to_string()), reported_remedy: Some(remedy), ..Finding::new(kind, headline) }
}

/// Detects a store that replies but rejects writes, because of a full disk, a read-only server or too few replicas.
/// Removing a worker that does not exist is a write without effect.
async fn rejected_writes(client: &Client, depth: CheckDepth) -> Result<Option<Finding>, StoreError> {
    match client.store().deregister(WorkerId::random().as_str()).await {
        Ok(()) => Ok(None),
        Err(error @ StoreError::Refused { .. }) => Ok(Some(writes_finding(client, &error))),
        Err(error) if error.is_transient() => Err(error),
        // The user of a dashboard may have the right to read only.
        Err(_) if depth == CheckDepth::Light => Ok(None),
        Err(error) => Ok(Some(writes_finding(client, &error))),
    }
}

fn writes_finding(client: &Client, error: &StoreError) -> Finding {
    let headline = "The store rejects writes.";
    if let StoreError::Refused { detail, .. } = error {
        // The full error would repeat the remedy.
        Finding { cause: Some(detail.clone()), ..from_error(client, Kind::RejectedWrites, headline, error) }
    } else {
        from_error(client, Kind::DeniedWrites, headline, error)
    }
}

fn memory(overview: &Overview) -> Option<Finding> {
    let used = overview.memory().map(|(used, limit)| percent(used, limit)).filter(|used| *used > MAX_MEMORY_PERCENT)?;
    let headline = format!("{} is using {used}% of its memory limit.", overview.store.product);
    Some(Finding::new(Kind::Memory, headline))
}

/// Returns what to do about an error of this store. The text quotes nothing from the error, so every role may see it.
pub(crate) fn remedy(store: &StoreLocation, error: &StoreError) -> &'static str {
    match error {
        StoreError::PartiallyApplied(error) => remedy(store, error),
        StoreError::Refused { remedy, .. } if !remedy.is_empty() => remedy.trim_start_matches("; "),
        StoreError::Unreachable { .. } | StoreError::Timeout { .. } => outage_remedy(store),
        StoreError::Unusable { .. } => set_up_remedy(store.kind),
        StoreError::Corrupt { .. } => damaged_data_remedy(store.kind),
        _ => unknown_cause_remedy(store.kind),
    }
}

fn outage_remedy(store: &StoreLocation) -> &'static str {
    match store.kind {
        StoreKind::Sqlite => {
            "check that the file's disk is mounted and has free space, and that this user may write there"
        }
        StoreKind::Postgres => "check the host and port in the URL, and run `pg_isready` with them from this machine",
        StoreKind::Redis if store.is_cluster => "check the node with CLUSTER NODES; workers resume when it is back",
        StoreKind::Redis => "check the host and port in the URL, and run `redis-cli ping` with them from this machine",
    }
}

/// The text of [`StoreError::Unusable`] already names the change to make.
fn set_up_remedy(kind: StoreKind) -> &'static str {
    match kind {
        StoreKind::Sqlite => {
            "correct the file or its path as the error says; dtq needs its own writable file on a local disk"
        }
        StoreKind::Postgres => {
            "correct the database or the URL as the error says; to restore missing tables or privileges, run \
             `store migrate --grant USER` as the owner of dtq's tables"
        }
        StoreKind::Redis => {
            "correct the server or the URL as the error says; after CONFIG SET or ACL SETUSER, also update the \
             server's configuration file"
        }
    }
}

fn damaged_data_remedy(kind: StoreKind) -> &'static str {
    match kind {
        StoreKind::Sqlite => {
            "upgrade this program if a newer dtq wrote the data; otherwise run `PRAGMA integrity_check` on the file, \
             and restore a backup if it is damaged"
        }
        StoreKind::Postgres => {
            "upgrade this program if a newer dtq wrote the data; otherwise undo any manual change to dtq's tables, \
             and check them with `pg_amcheck`"
        }
        StoreKind::Redis => {
            "upgrade this program if a newer dtq wrote the data; if another program wrote one of dtq's keys, move \
             that key away with RENAME"
        }
    }
}

fn unknown_cause_remedy(kind: StoreKind) -> &'static str {
    match kind {
        StoreKind::Sqlite => "check the file's permissions and disk, and run `PRAGMA integrity_check` on it",
        StoreKind::Postgres => "if this lasts, look for the cause in the Postgres log and in `pg_stat_activity`",
        StoreKind::Redis => "if this lasts, look for the cause in the Redis log and in `INFO errorstats`",
    }
}
