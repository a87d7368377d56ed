//! Parses the columns that store limits.

use crate::database::row::{Column, Row};
use crate::errors::JobResult;

use dtq_core::build;
use dtq_core::store::{DeclaredLimits, QueueManifest};
use dtq_core::types::{DeclaredQueueLimits, GroupLimits, Limit, QueueName, Rate};

/// The stored override that lifts a declared limit.
pub(crate) const UNLIMITED: i64 = -1;

/// Returns the effective concurrency limit of a row in `limits`. The column `setting` has an operator's override.
pub(crate) fn effective_limit(declared: Option<u32>, setting: Option<i64>) -> Option<u32> {
    manual_limit(setting).map_or(declared, Limit::bound)
}

fn numbers<const N: usize>(text: &str) -> Option<[u32; N]> {
    text.split(' ').map(str::parse).collect::<Result<Vec<_>, _>>().ok()?.try_into().ok()
}

/// Parses a stored rate: `<starts> <seconds> <burst>`. Returns `None` for [`UNLIMITED`].
pub(crate) fn read_rate(text: &str) -> Option<Rate> {
    numbers(text).map(Rate::of_parts)
}

/// Reads a column with a rate.
pub(crate) fn rate_at(row: &Row<'_>, column: impl Column) -> JobResult<Option<Rate>> {
    Ok(row.get::<Option<String>>(column)?.as_deref().and_then(read_rate))
}

/// Reads a column with the limits of groups.
pub(crate) fn groups_at(row: &Row<'_>, column: impl Column) -> JobResult<Option<GroupLimits>> {
    Ok(row.get::<Option<String>>(column)?.as_deref().and_then(numbers).map(GroupLimits::read))
}

/// Parses the column `setting`. Returns `None` if there is no override.
pub(crate) fn manual_limit(setting: Option<i64>) -> Option<Limit> {
    setting.map(|setting| u32::try_from(setting).map_or(Limit::Unlimited, Limit::AtMost))
}

/// The fields of [`DeclaredQueueLimits`].
type StoredQueue = (Option<u32>, Option<u32>, Option<[u32; 3]>, [u32; 4]);

/// The name, and the fields of [`DeclaredLimits`].
type StoredTask = (String, Option<u32>, Option<[u32; 3]>, Option<[u32; 4]>, Option<u32>);

/// Encodes the limits of a manifest as JSON.
pub(crate) fn write_declared(manifest: &QueueManifest) -> String {
    let queue: Option<StoredQueue> = manifest
        .queue_limits
        .map(|own| (own.max_depth, own.concurrency, own.rate.map(Rate::parts), own.groups.parts()));
    let tasks = manifest.limits.iter().cloned().map(|(name, own)| -> StoredTask {
        (name, own.concurrency, own.rate.map(Rate::parts), own.groups.map(GroupLimits::parts), own.batch_size)
    });
    serde_json::json!([queue, Vec::from_iter(tasks)]).to_string()
}

/// Decodes the JSON of [`write_declared`].
pub(crate) fn read_declared(name: &QueueName, json: &str) -> Option<QueueManifest> {
    let (queue, tasks): (Option<StoredQueue>, Vec<StoredTask>) = serde_json::from_str(json).ok()?;
    let queue_limits = queue.map(|(max_depth, concurrency, rate, groups)| {
        let groups = GroupLimits::read(groups);
        build!(DeclaredQueueLimits { max_depth, concurrency, rate: rate.map(Rate::of_parts), groups })
    });
    let limits = tasks.into_iter().map(|(name, concurrency, rate, groups, batch_size)| {
        let rate = rate.map(Rate::of_parts);
        let groups = groups.map(GroupLimits::read);
        (name, DeclaredLimits { concurrency, rate, groups, batch_size })
    });
    Some(QueueManifest { queue_limits, limits: limits.collect(), ..QueueManifest::new(name.clone()) })
}
