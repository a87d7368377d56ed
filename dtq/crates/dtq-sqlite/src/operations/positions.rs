//! Helpers for cursors in the logs of several queues.

use std::collections::BTreeMap;

use dtq_core::store::positions::Positions;
use dtq_core::types::QueueName;

use crate::database::connection::Connection;
use crate::errors::{JobError, JobResult};

pub(super) fn read_positions(text: &str) -> JobResult<Positions> {
    Positions::read(text).map_err(|_| JobError::InvalidCursor(text.to_owned()))
}

/// Returns the ids of those queues that exist.
pub(super) fn queue_ids<'a>(conn: &Connection, names: &'a [QueueName]) -> JobResult<BTreeMap<i64, &'a QueueName>> {
    let sql = "SELECT id FROM queues WHERE name = ?1";
    let mut ids = BTreeMap::new();
    for name in names {
        if let Some(id) = conn.query_optional(sql, [name.as_str()], |row| row.get(0))? {
            ids.insert(id, name);
        }
    }
    Ok(ids)
}
