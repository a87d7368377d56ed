//! The allowed transitions between statuses.

use dtq::types::Status;

use Status::{Cancelled, DeadLettered, Expired, Failed, Pending, Queued, Retrying, Running, Succeeded};

/// Every transition except a requeue, which leads from each finished status to `queued`.
pub const TRANSITIONS: &[(Status, Status)] = &[
    (Pending, Queued), // its delay is over
    (Pending, Cancelled),
    (Pending, Expired),
    (Queued, Running),
    (Queued, Pending), // a later call with its unique key rescheduled it
    (Queued, Cancelled),
    (Queued, Expired),
    (Running, Running),  // reclaimed from a lost worker, attempt + 1
    (Running, Queued),   // released at a shutdown, same attempt
    (Running, Pending),  // snoozed, same attempt
    (Running, Retrying), // failed, with attempts left
    (Running, Succeeded),
    (Running, Failed), // for good, without dead letters
    (Running, DeadLettered),
    (Running, Cancelled),
    (Retrying, Queued), // its backoff is over, attempt + 1
    (Retrying, Cancelled),
    (Retrying, Expired),
];
