//! Requests with which tests act as the worker of a workflow.

use dtq_core::store::{AdvanceRequest, HistoryCursor};
use dtq_core::types::{Delivery, Lease, NewTask, WorkflowStep};
use serde_json::value::RawValue;

use crate::{TaskBuilder, World};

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
        awaited_signals: Vec::new(),
        closes_after: None,
        has_unreadable_signals: false,
        unless_cancelled: false,
        milestone: None,
        entry: json("{}"),
        tasks,
        replace: None,
    }
}

/// Calls a task as the first step of a running workflow.
pub async fn call_step(w: &World, workflow: &Delivery, step: TaskBuilder) {
    let mut step = step.build();
    step.step = Some(WorkflowStep::new(workflow.lease.task_id.clone(), 0));
    assert!(w.store().advance(first_advance(&workflow.lease, vec![step])).await.unwrap());
}
