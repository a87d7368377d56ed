//! Opens the database file, even if another process has locked it.

use std::sync::mpsc::Receiver;
use std::time::Duration;

use dtq_core::store::StoreError;

use super::connection::Connection;
use super::locks;
use crate::errors::{JobError, JobResult, to_open_error};

/// Opens a connection. The argument is the maximum wait for a lock.
type Open = Box<dyn Fn(Duration) -> JobResult<Connection> + Send>;

/// A connection for one thread. It is open already, unless the file was locked or needed a migration, or the disk was
/// full. In that case the thread's first call opens it.
pub(crate) struct Opening {
    open: Open,
    conn: Option<Connection>,
    busy_timeout: Duration,
}

impl Opening {
    /// Tries to open a connection without waiting for locks.
    ///
    /// # Errors
    /// When the file cannot be used and a retry does not help.
    pub(crate) fn begin(store: &str, busy_timeout: Duration, open: Open) -> Result<Self, StoreError> {
        let conn = match open(Duration::ZERO) {
            Ok(conn) => Some(conn),
            Err(JobError::Outdated) => None,
            Err(fault) => match to_open_error(&fault, store) {
                error if error.is_transient() => None,
                error => return Err(error),
            },
        };
        Ok(Self { open, conn, busy_timeout })
    }

    /// Returns the connection if it is open already.
    #[cfg(feature = "simulation")]
    pub(crate) fn into_connection(self) -> Option<Connection> {
        self.conn
    }

    /// Waits for the first call and returns it with the connection. While the file cannot be opened, each call waits
    /// for the busy timeout and then fails. Returns `None` if all callers are gone.
    pub(crate) fn first_call<C>(
        mut self,
        calls: &Receiver<C>,
        refuse: impl Fn(C, &JobError),
    ) -> Option<(Connection, C)> {
        loop {
            let call = calls.recv().ok()?;
            let opened = match self.conn.take() {
                Some(conn) => Ok(conn),
                None => (self.open)(self.busy_timeout.max(Duration::from_millis(1))),
            };
            // From here on, this thread uses the connection.
            locks::wait_up_to(self.busy_timeout);
            match opened {
                Ok(conn) => return Some((conn, call)),
                // Calls that arrived in the meantime have waited as well.
                Err(fault) => std::iter::once(call).chain(calls.try_iter()).for_each(|call| refuse(call, &fault)),
            }
        }
    }
}
