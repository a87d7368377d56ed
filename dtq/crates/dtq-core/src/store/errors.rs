//! Errors of store calls.

use std::time::Duration;

use crate::types::{NameError, QueueName};

/// The result of a store call.
pub type Result<T, E = StoreError> = std::result::Result<T, E>;

/// The error returned when an operation on the store fails.
///
/// [`StoreError::is_transient`] tells you whether a retry can help, and [`StoreError::may_be_applied`] whether the
/// operation may have taken effect despite the error.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The name of a queue or a task is invalid. Nothing was sent.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The name of a group, or a change to its limits, is invalid. Nothing was sent.
    #[error("group {group:?}: {rule}")]
    #[non_exhaustive]
    InvalidGroup {
        /// The group.
        group: String,
        /// The problem and its solution.
        rule: &'static str,
    },
    /// A limit cannot be set for the task with this name. Nothing was changed.
    #[error(
        "task {0:?} shares the group limits of its queue, and with a limit of its own it might never start: \
         limit the queue or a group instead, or pause the task with a concurrency limit of 0"
    )]
    ConflictingLimit(String),
    /// The cursor did not come from this listing or log.
    #[error("{0:?} is not a valid cursor for this list: pass the cursor that the previous page returned")]
    InvalidCursor(String),
    /// A client could not be created, because `DTQ_ENCRYPTION_KEYS` is invalid. The message contains no key.
    #[error("{0}")]
    InvalidKeyRing(String),
    /// The program's `#[dtq::config]` function has failed, or it or the settings file has an invalid option.
    #[error("{0}")]
    InvalidConfig(String),
    /// The call names no client, and the [current client] is ambiguous. Nothing was sent.
    ///
    /// [current client]: https://docs.rs/dtq/latest/dtq/struct.Client.html#method.current
    #[error(
        "the call names no client, and {0}: pass one with `.on(&client)`, or wrap the future in `client.scope(..)`"
    )]
    NoCurrentClient(String),
    /// A bulk action stopped, because it cannot tell which tasks of a queue were enqueued after the action began.
    #[error(
        "the clock of queue {0} is behind the time at which the action began, so the action stopped there; \
         repeat it, and on a cluster select only this queue"
    )]
    ClockBehind(QueueName),
    /// The store cannot be reached, or the connection broke.
    #[error("{operation}: the store at {store} cannot be reached: {detail}")]
    #[non_exhaustive]
    Unreachable {
        /// The name of the operation.
        operation: &'static str,
        /// The store's address, without its password.
        store: String,
        /// The cause.
        detail: String,
        /// False if there was no connection, so that the call was not applied. If true, it may have been applied.
        sent: bool,
    },
    /// The store did not reply in time. The call may have been applied.
    #[error("{operation}: no reply from the store at {store} within {}", humantime::format_duration(*.after))]
    #[non_exhaustive]
    Timeout {
        /// The name of the operation.
        operation: &'static str,
        /// The store's address, without its password.
        store: String,
        /// The time limit of the call.
        after: Duration,
    },
    /// The store temporarily refuses calls (loading, out of memory, read-only, disk full, busy).
    #[error("{operation}: the store at {store} is temporarily unavailable: {detail}{remedy}")]
    #[non_exhaustive]
    Refused {
        /// The name of the operation.
        operation: &'static str,
        /// The store's address, without its password.
        store: String,
        /// The store's error message.
        detail: String,
        /// The suggested remedy, starting with a separator. It may be empty.
        remedy: &'static str,
    },
    /// The store's configuration does not work with dtq.
    #[error("the store at {store} cannot be used: {detail}")]
    #[non_exhaustive]
    Unusable {
        /// The store's address, without its password.
        store: String,
        /// The problem and its solution.
        detail: String,
    },
    /// The store rejects this call permanently.
    #[error("{operation}: the store at {store} rejected the call: {detail}")]
    #[non_exhaustive]
    Rejected {
        /// The name of the operation.
        operation: &'static str,
        /// The store's address, without its password.
        store: String,
        /// The store's error message.
        detail: String,
    },
    /// Stored data has a format that this version does not write.
    #[error("{operation}: unreadable data in the store at {store}: {detail}")]
    #[non_exhaustive]
    Corrupt {
        /// The name of the operation.
        operation: &'static str,
        /// The store's address, without its password.
        store: String,
        /// What was found.
        detail: String,
    },
    /// The call failed after a part of it, or an earlier copy of it, may have been applied.
    #[error(transparent)]
    PartiallyApplied(Box<Self>),
}

impl StoreError {
    /// Creates [`StoreError::Timeout`], for example to test how your code handles it.
    pub const fn timeout(operation: &'static str, store: String, after: Duration) -> Self {
        Self::Timeout { operation, store, after }
    }

    /// Creates [`StoreError::Unreachable`], for example to test how your code handles it.
    pub const fn unreachable(operation: &'static str, store: String, detail: String, sent: bool) -> Self {
        Self::Unreachable { operation, store, detail, sent }
    }

    /// Returns true if the same call may succeed later.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::PartiallyApplied(error) => error.is_transient(),
            _ => matches!(self, Self::Unreachable { .. } | Self::Timeout { .. } | Self::Refused { .. }),
        }
    }

    /// Returns true if the store may have applied the call or a part of it.
    pub const fn may_be_applied(&self) -> bool {
        matches!(self, Self::Unreachable { sent: true, .. } | Self::Timeout { .. } | Self::PartiallyApplied(_))
    }

    /// Converts the error of a call that has followed a successful one.
    #[doc(hidden)]
    #[must_use]
    pub fn after_partial_success(self) -> Self {
        if self.may_be_applied() { self } else { Self::PartiallyApplied(Box::new(self)) }
    }

    /// Creates [`StoreError::Corrupt`].
    #[doc(hidden)]
    pub fn corrupt(operation: &'static str, store: String, detail: String) -> Self {
        Self::Corrupt { operation, store, detail }
    }

    /// Creates [`StoreError::InvalidGroup`].
    #[doc(hidden)]
    pub fn invalid_group(group: String, rule: &'static str) -> Self {
        Self::InvalidGroup { group, rule }
    }

    /// Creates [`StoreError::Refused`].
    #[doc(hidden)]
    pub fn refused(operation: &'static str, store: String, detail: String, remedy: &'static str) -> Self {
        Self::Refused { operation, store, detail, remedy }
    }

    /// Creates [`StoreError::Rejected`].
    #[doc(hidden)]
    pub fn rejected(operation: &'static str, store: String, detail: String) -> Self {
        Self::Rejected { operation, store, detail }
    }

    /// Creates [`StoreError::Unusable`].
    #[doc(hidden)]
    pub fn unusable(store: String, detail: String) -> Self {
        Self::Unusable { store, detail }
    }

    /// Returns the cluster node that has an outage. The address of a node ends with `(node HOST:PORT)`.
    #[doc(hidden)]
    pub fn node(&self) -> Option<&str> {
        match self {
            Self::PartiallyApplied(error) => error.node(),
            Self::Unreachable { store, .. }
            | Self::Timeout { store, .. }
            | Self::Refused { store, .. }
            | Self::Unusable { store, .. } => store.rsplit_once("(node ")?.1.strip_suffix(')'),
            _ => None,
        }
    }

    /// Returns true if the call or the stored data is at fault. Other calls may succeed, but repeating this one does
    /// not help.
    #[doc(hidden)]
    pub fn is_call_specific(&self) -> bool {
        match self {
            Self::PartiallyApplied(error) => error.is_call_specific(),
            _ => matches!(
                self,
                Self::Name(_)
                    | Self::InvalidGroup { .. }
                    | Self::ConflictingLimit(_)
                    | Self::InvalidCursor(_)
                    | Self::ClockBehind(_)
                    | Self::Rejected { .. }
                    | Self::Corrupt { .. }
            ),
        }
    }
}
