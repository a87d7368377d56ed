//! The part of the migration to format 18 that SQL cannot do.

use dtq_core::internal::canonical::payload_hash;
use rusqlite::Connection;

/// Stores the hash of each task with a key. Format 17 computes it for each comparison, unless the payload was pruned
/// or the workflow has continued as new.
pub(super) fn store(conn: &Connection) -> rusqlite::Result<()> {
    let calls = "SELECT seq, coalesce(first_call, payload) FROM tasks LEFT JOIN workflows ON task = seq WHERE keyed";
    let hashes: Vec<(i64, u64)> = conn
        .prepare(calls)?
        .query_map((), |row| Ok((row.get(0)?, hash_of(row.get_ref(1)?.as_bytes()?))))?
        .collect::<Result<_, _>>()?;
    let mut update = conn.prepare("UPDATE tasks SET payload_hash = ?2 WHERE seq = ?1")?;
    for (task, hash) in hashes {
        update.execute([task, hash.cast_signed()])?;
    }
    conn.execute_batch("ALTER TABLE workflows DROP first_call")
}

fn hash_of(payload: &[u8]) -> u64 {
    let digits = str::from_utf8(payload).ok().and_then(|text| text.strip_prefix("\"pruned:")?.strip_suffix('"'));
    digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or_else(|| payload_hash(payload))
}
