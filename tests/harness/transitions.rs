//! The allowed transitions between statuses.

use dtq::types::Status;

use Status::{Cancelled, DeadLettered, Delayed, Expired, Failed, Queued, Retrying, Running, Succeeded, Waiting};

/// Every transition except a requeue, which leads from each finished status to `queued`.
pub const TRANSITIONS: &[(Status, Status)] = &[
    (Delayed, Queued), // its delay is over
    (Delayed, Cancelled),
    (Delayed, Expired),
    (Queued, Running),
    (Queued, Delayed), // a change, or a later call with its unique key, rescheduled it
    (Queued, Cancelled),
    (Queued, Expired),
    (Running, Running),  // reclaimed from a lost worker, attempt + 1
    (Running, Queued),   // released at a shutdown, same attempt
    (Running, Delayed),  // snoozed, same attempt
    (Running, Retrying), // failed, with attempts left
    (Running, Waiting),  // a workflow is suspended
    (Running, Succeeded),
    (Running, Failed), // permanently, without dead letters
    (Running, DeadLettered),
    (Running, Cancelled),
    (Retrying, Queued), // its backoff is over, attempt + 1
    (Retrying, Cancelled),
    (Retrying, Expired),
    (Waiting, Queued), // its timer has ended, or a message has arrived, or the previous task of its group has finished
    (Waiting, Cancelled),
];

/// The further transitions of a task that follows another one with its unique key.
pub const SUCCESSOR_TRANSITIONS: &[(Status, Status)] = &[
    (Delayed, Waiting),  // it is due, but the other task still runs
    (Waiting, Delayed),  // a debounced call has postponed it
    (Delayed, Retrying), // it continues the backoff of the task that it supersedes
    (Waiting, Retrying),
    (Waiting, Expired),
];
