//! Detects commits of other processes. The writer's connection checks for them, because `PRAGMA data_version` does not
//! change there for its own commits.

use std::sync::Arc;
use std::time::Duration;

use rusqlite::Connection;

use crate::transaction::Shared;

/// How often to check while calls are waiting. A check takes about ten microseconds; a commit is noticed after half the
/// interval on average.
pub(crate) const POLL: Duration = Duration::from_millis(3);

/// Detects commits of other processes and wakes waiting calls.
pub(crate) struct ChangeDetector {
    pub(crate) shared: Arc<Shared>,
    /// True if other processes can open the database.
    pub(crate) is_file: bool,
    /// The last value of `PRAGMA data_version`.
    pub(crate) seen: Option<i64>,
}

impl ChangeDetector {
    /// Returns how long the writer may wait for work before the next check; `None` means no limit.
    pub(crate) fn check_interval(&self) -> Option<Duration> {
        if self.is_file && self.shared.waiters.continue_checks() { Some(POLL) } else { None }
    }

    /// Wakes all waiting calls if another process has committed since the last check.
    pub(crate) fn check(&mut self, conn: &Connection) {
        if !self.is_file {
            return;
        }
        // An error is ignored here, because the next transaction returns it.
        let Ok(version) = data_version(conn) else { return };
        if self.seen != Some(version) {
            self.seen = Some(version);
            self.shared.waiters.notify_all();
        }
    }
}

fn data_version(conn: &Connection) -> rusqlite::Result<i64> {
    conn.prepare_cached("PRAGMA data_version")?.query_row((), |row| row.get(0))
}

#[cfg(test)]
mod tests {
    use dtq_core::types::QueueName;
    use futures_util::FutureExt;

    use super::*;
    use crate::tests::Scratch;
    use crate::waiters::WakeReason;

    #[test]
    fn only_commits_of_other_connections_wake_calls() {
        let scratch = Scratch::new();
        let open = || Connection::open(scratch.file()).unwrap();
        let own = open();
        let other = open();
        own.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE t (a);").unwrap();
        let mut watch =
            ChangeDetector { shared: Arc::new(Shared::new(0, Default::default())), is_file: true, seen: None };
        watch.check(&own);
        let woken_after = |watch: &mut ChangeDetector, writer: &Connection| {
            let listener = watch.shared.waiters.listen(&[QueueName::new("a").unwrap()]);
            writer.execute_batch("INSERT INTO t VALUES (1)").unwrap();
            watch.check(&own);
            listener.notified().now_or_never()
        };
        assert_eq!(woken_after(&mut watch, &own), None);
        assert_eq!(woken_after(&mut watch, &other), Some(WakeReason::Change));
        // A commit of this process must not hide one of another process, in either order.
        for order in [[&other, &own], [&own, &other]] {
            let listener = watch.shared.waiters.listen(&[QueueName::new("a").unwrap()]);
            for writer in order {
                writer.execute_batch("BEGIN IMMEDIATE; INSERT INTO t VALUES (1); COMMIT").unwrap();
            }
            watch.check(&own);
            assert_eq!(listener.notified().now_or_never(), Some(WakeReason::Change));
        }
    }
}
