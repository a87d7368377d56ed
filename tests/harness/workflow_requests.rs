//! Requests with which tests act as the worker of a workflow.

use dtq_core::store::{AdvanceRequest, HistoryCursor};
use dtq_core::types::{Lease, NewTask};
use serde_json::value::RawValue;

/// Returns JSON text as a raw value.
pub fn json(text: &str) -> Box<RawValue> {
    RawValue::from_string(text.to_owned()).unwrap()
}

/// Returns the request that starts a workflow.
pub fn first_advance(lease: &Lease, tasks: Vec<NewTask>) -> AdvanceRequest {
    AdvanceRequest {
        lease: lease.clone(),
        read: HistoryCursor::default(),
        writes: 0,
        handled_signals: 0,
        closes_after: None,
        has_unreadable_signals: false,
        unless_cancelled: false,
        milestone: None,
        entry: json("{}"),
        tasks,
        replace: None,
    }
}
