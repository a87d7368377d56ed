//! Declares the schedules in a worker's code to the store, repeatedly. So schedules start without a manual
//! step, return after a store lost its data, and end when no worker declares them.

use std::collections::HashSet;

use dtq_core::store::{DeclareOutcome, Result, ScheduleDeclaration, Store};
use dtq_core::types::{QueueName, ScheduleId, ScheduleSpec};
use futures_util::future::join_all;

/// The schedules that a worker declares.
#[derive(Debug)]
pub(crate) struct DeclaredSchedules {
    queues: Vec<ScheduleDeclaration>,
    /// Schedules whose rejection was logged.
    rejected: HashSet<ScheduleId>,
}

impl DeclaredSchedules {
    /// Keeps the schedules of the queues that this worker claims from, because it starts no runs in other
    /// queues.
    pub(crate) fn new(specs: &[ScheduleSpec], queues: &[QueueName]) -> Self {
        let of_queue = |queue| specs.iter().filter(|spec| spec.id.queue() == queue).cloned().collect();
        let queues = queues.iter().map(|queue| ScheduleDeclaration { specs: of_queue(queue), stamp: None });
        Self { queues: queues.filter(|queue| !queue.specs.is_empty()).collect(), rejected: HashSet::new() }
    }

    /// Returns true if there is nothing to declare.
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Declares all schedules. The outage of one queue does not affect the others.
    pub(crate) async fn declare(&mut self, store: &dyn Store) -> Result<()> {
        let calls: Vec<_> = self.queues.iter().map(|queue| store.declare_schedules(queue.clone())).collect();
        let mut failure = None;
        for (queue, declared) in self.queues.iter_mut().zip(join_all(calls).await) {
            let Ok(declared) = declared else {
                failure = declared.err();
                continue;
            };
            queue.stamp = Some(declared.stamp);
            for (spec, outcome) in queue.specs.iter().zip(declared.outcomes) {
                log_rejection(&spec.id, outcome, &mut self.rejected);
            }
        }
        failure.map_or(Ok(()), Err)
    }
}

fn log_rejection(id: &ScheduleId, outcome: DeclareOutcome, rejected: &mut HashSet<ScheduleId>) {
    let why = match outcome {
        DeclareOutcome::Stored => {
            rejected.remove(id);
            return;
        }
        DeclareOutcome::Outdated => "a worker that started later declares another schedule with this name",
        DeclareOutcome::Taken => "a client added a schedule with this name; remove it, or rename the task",
        DeclareOutcome::Full => "the queue has reached its limit of schedules",
    };
    if rejected.insert(id.clone()) {
        tracing::warn!(schedule = %id, why, "schedule declaration rejected");
    }
}
