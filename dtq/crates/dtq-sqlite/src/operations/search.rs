//! `search` and `count`: finds the tasks of a name, a group or a key through their indexes.

use dtq_core::internal::codec::json;
use dtq_core::store::{ListOrder, SearchRange, TaskSearch};
use dtq_core::types::{QueueName, Record, Status};
use rusqlite::params;

use super::inspect;
use super::task_keys::MERGED;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::{Head, LocalId, count_at, head, sql_int, status_code};
use crate::transaction::View;

pub(super) fn search(
    view: &View<'_>,
    queue: &QueueName,
    search: &TaskSearch,
    range: &SearchRange,
) -> JobResult<Vec<Record>> {
    let mut heads = select(view, head!(), queue, search, range, Head::read)?;
    heads.sort_by_key(|head| if range.order == ListOrder::NewestFirst { -head.seq } else { head.seq });
    let records = heads.iter().take(range.limit).map(|head| inspect::get(view, &head.id().in_queue(queue)));
    records.filter_map(Result::transpose).collect()
}

pub(super) fn count(view: &View<'_>, queue: &QueueName, search: &TaskSearch) -> JobResult<u64> {
    let counts: Vec<u32> = select(view, "count(*)", queue, search, &SearchRange::ALL, |row| count_at(row, 0))?;
    Ok(counts.into_iter().map(u64::from).sum())
}

/// Runs a query for each name, so that each reads one range of an index.
fn select<T>(
    view: &View<'_>,
    columns: &str,
    queue: &QueueName,
    search: &TaskSearch,
    range: &SearchRange,
    read: impl Fn(&Row<'_>) -> JobResult<T>,
) -> JobResult<Vec<T>> {
    let (comparison, direction, start) = match range.order {
        ListOrder::OldestFirst => (">", "ASC", i64::MIN),
        ListOrder::NewestFirst => ("<", "DESC", i64::MAX),
    };
    // A plus sign keeps the planner from using an index for its column. The key of a finished task is the end of its
    // retention.
    let sql = format!(
        "SELECT {columns} FROM tasks
         WHERE {} AND +queue = (SELECT id FROM queues WHERE name = ?1) AND (?2 IS NULL OR name = ?2)
           AND (?3 IS NULL OR grp = ?3)
           AND (+status IN (SELECT value FROM json_each(?5))
                OR +status IN (SELECT value FROM json_each(?6)) AND key > ?7)
           AND seq {comparison} ?8 ORDER BY seq {direction} LIMIT ?9",
        index_condition(search)
    );
    let statuses = Status::ALL.into_iter().filter(|&status| search.includes(status));
    let unfinished: Vec<_> = statuses.clone().filter(|status| !status.is_terminal()).map(status_code).collect();
    let finished: Vec<_> = statuses.filter(|status| status.is_terminal()).map(status_code).collect();
    let after = range.after.as_ref().map_or(start, |id| LocalId::of(id).seq);

    let names = if search.names.is_empty() { vec![None] } else { search.names.iter().map(Some).collect() };
    let mut rows = Vec::new();
    for name in names {
        let params = params![
            queue.as_str(),       // ?1
            name,                 // ?2
            search.group,         // ?3
            search.key,           // ?4
            json(&unfinished),    // ?5
            json(&finished),      // ?6
            view.now.as_millis(), // ?7
            after,                // ?8
            sql_int(range.limit), // ?9
        ];
        rows.extend(view.conn.query_all(&sql, params, &read)?);
    }
    Ok(rows)
}

/// Returns the condition that selects an index. Its expressions, such as `grp || ''`, must match those in `schema.sql`.
fn index_condition(search: &TaskSearch) -> String {
    if search.key.is_some() {
        return format!(
            "seq IN (SELECT task FROM keys WHERE substr(key, instr(key, '/') + 1) = ?4 AND until <> {MERGED}
                     UNION ALL SELECT task FROM group_order WHERE grp = ?4 AND is_key = 1)"
        );
    }
    let group = if search.group.is_some() { "grp || '' = ?3 AND grp IS NOT NULL" } else { "true" };
    let name = if search.names.is_empty() { "true" } else { "name || '' = ?2" };
    format!("{group} AND {name}")
}
