//! No sequence of requeues without force ships a refunded order.
//!
//! A *shipment* is any step but a cleanup. Its *refund* is written by hand: a task that one of its workflows has
//! started in response to its failure, or an `on_failure` task. `sagas.rs` checks the compensations that a workflow
//! declares.

use dtq::types::TaskId;
use dtq::types::event::EventKind;

use super::{Promise, Violation};
use crate::ledger::{Ledger, Origin, Role, StepResult, TRY, TaskEntry, Tick};
use crate::program::Run;

pub(super) fn check(run: &Run, ledger: &Ledger) -> Vec<Violation> {
    let has_same_paths = super::workflows::has_same_paths(run, ledger);
    let violation = |(id, _): (&TaskId, _)| {
        let refund = refund_before(ledger, id).filter(|_| has_same_paths)?;
        Some(Violation::new(
            Promise::RefundedOrdersAreNotShipped,
            format!("{id} was enqueued after its refund {refund}"),
        ))
    };
    ledger.tasks.iter().filter_map(violation).collect()
}

/// A restart pays again, unless it skips the payment because of its key. The operator must know that.
pub(crate) fn check_restart(ledger: &mut Ledger, workflow: &TaskId) {
    let has_continued = ledger.continued(workflow).is_some();
    let is_skipped = |(label, result): &&(String, StepResult)| {
        let call = &ledger.calls[label];
        matches!(result, StepResult::Value(_))
            && call.origin == Origin::Step(workflow.clone())
            && call.function.has_idempotency_key()
            && call.role != Role::Undoable
            && !call.is_ambiguous
    };
    if let Some((label, _)) =
        ledger.results.iter().find(is_skipped).filter(|_| !has_continued && ledger.first_forced_requeue.is_none())
    {
        ledger.report(Promise::RefundedOrdersAreNotShipped, format!("a restart without force skips {label}"));
    }
}

/// Returns a refund that preceded a requeue without force, which then caused a shipment.
fn refund_before<'a>(ledger: &'a Ledger, shipment: &TaskId) -> Option<&'a TaskId> {
    let chain: Vec<_> = ledger.lineage(shipment).map(|id| &ledger.tasks[id]).collect();
    let labels: Vec<_> =
        chain[..chain.len() - 1].iter().filter_map(|task| task.label.as_ref()?.split_once('/')).collect();
    let is_cleanup = ledger.lineage(shipment).filter_map(|id| ledger.call_of(id)).any(|call| call.role.is_cleanup());
    let is_step = chain.len() > 1;
    if !is_step || is_cleanup || ledger.call_of(shipment)?.function.is_workflow() {
        return None;
    }

    // A forced requeue excuses only the tasks that have the same outermost workflow.
    let root = ledger.lineage(shipment).last();
    let in_tree = ledger.forced_requeues.iter().filter(|(id, _)| ledger.lineage(id).last() == root);
    let first_forced = in_tree.map(|(_, &at)| at).min();
    let is_unforced = |at: &Tick| first_forced.is_none_or(|forced| *at < forced);
    let enqueued = ticks(chain[0], EventKind::Queued).chain(requeues_to_run(chain[0])).filter(is_unforced).max()?;
    let requeued = chain.iter().flat_map(|task| ticks(task, EventKind::Requeued)).filter(|&at| at <= enqueued).max()?;

    let mut refund_paths = Vec::new();
    for (workflow, path) in labels {
        refund_paths.extend(path.match_indices(TRY.0).map(|(at, _)| format!("{workflow}/{}{}", &path[..at], TRY.1)));
    }
    let is_refund = |id: &TaskId, task: &TaskEntry| {
        chain.iter().any(|failed| failed.failure_handlers.contains(id))
            || task.label.as_ref().is_some_and(|label| refund_paths.iter().any(|path| label.starts_with(path)))
    };
    let mut earlier = ledger.tasks.iter().filter(|(_, task)| ticks(task, EventKind::Queued).any(|at| at < requeued));
    earlier.find(|(id, task)| is_refund(id, task)).map(|(id, _)| id)
}

/// Leaves out `requeue --cancel`, which ends a task in the same transition.
fn requeues_to_run(task: &TaskEntry) -> impl Iterator<Item = Tick> {
    let is_cancelled_at = |at| task.ends().any(|end| end.kind == EventKind::Cancelled && end.at == at);
    let requeues = task.events.iter().filter(|event| event.kind == EventKind::Requeued);
    requeues.filter(move |requeue| !is_cancelled_at(requeue.at)).map(|requeue| requeue.seen)
}

fn ticks(task: &TaskEntry, kind: EventKind) -> impl Iterator<Item = Tick> {
    task.events.iter().filter(move |event| event.kind == kind).map(|event| event.seen)
}
