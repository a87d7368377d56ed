//! The thread that owns the read connection, so that reads do not wait for writes.

use std::sync::mpsc::{Sender, channel};

use dtq_core::internal::clock::Clock;
use dtq_core::types::Timestamp;
use rusqlite::Connection;

use super::opening::Opening;
use crate::errors::{JobError, JobResult};

/// A consistent snapshot of the database for a read job.
pub(crate) struct View<'c> {
    pub(crate) conn: &'c Connection,
    pub(crate) now: Timestamp,
}

/// A read job. It sends its own reply, even if the file could not be opened.
pub(crate) type ReadJob = Box<dyn FnOnce(Result<&Reader, &JobError>) + Send>;

/// The state of the reader thread.
pub(crate) struct Reader {
    pub(crate) conn: Connection,
    pub(crate) clock: Clock,
}

impl Reader {
    /// Starts the thread. It ends when the last sender is dropped.
    pub(crate) fn start(opening: Opening, clock: Clock) -> std::io::Result<Sender<ReadJob>> {
        let (sender, jobs) = channel::<ReadJob>();
        let serve = move || {
            let Some((database, first)) = opening.first_call(&jobs, |job, fault| job(Err(fault))) else { return };
            let reader = Self { conn: database.conn, clock };
            std::iter::once(first).chain(jobs).for_each(|job| job(Ok(&reader)));
        };
        std::thread::Builder::new().name("dtq-sqlite-read".into()).spawn(serve)?;
        Ok(sender)
    }

    /// Runs `work` on one snapshot of the database.
    pub(crate) fn view<T>(&self, work: impl FnOnce(&View<'_>) -> JobResult<T>) -> JobResult<T> {
        let snapshot = self.conn.unchecked_transaction()?;
        let value = work(&View { conn: &self.conn, now: self.clock.now() })?;
        snapshot.commit()?;
        Ok(value)
    }
}
