//! Each permanent failure has exactly one `on_failure` task, which receives the failed task's id, error kind, secret
//! and metadata. No other task has one.

use std::collections::{BTreeSet, HashMap, HashSet};

use anyhow::ensure;
use dtq::types::{Record, Status};

use super::evidence::Evidence;
use crate::handlers::ITEM;
use crate::ledger::{Event, Receipt};

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let mut receipts = HashMap::<_, Vec<&Receipt>>::new();
    for event in evidence.events() {
        if let Event::HandledFailure(receipt) = event {
            receipts.entry(&receipt.failed).or_default().push(receipt);
        }
    }

    let guarded: HashSet<_> =
        evidence.tasks().filter(|(_, design)| design.has_on_failure()).map(|(task, _)| &task.id).collect();
    let has_failed = |record: &&Record| matches!(record.status, Status::DeadLettered | Status::Failed);
    let failures = evidence.store.records.values().filter(has_failed);
    let mut handled = 0;
    for failed in failures.filter(|record| guarded.contains(&record.id) || record.task == "poison") {
        let receipts = receipts.remove(&failed.id).unwrap_or_default();
        let handlers = evidence.surviving(&receipts.iter().map(|receipt| &receipt.handler).collect::<BTreeSet<_>>());
        ensure!(handlers.len() == 1, "{} has these `on_failure` tasks: {handlers:?}", failed.id);
        let expected = Receipt {
            handler: handlers[0].clone(),
            failed: failed.id.clone(),
            error_kind: failed.last_failure().map(|failure| failure.kind.to_string()).unwrap_or_default(),
            key: failed.metadata.get(ITEM).map(str::to_owned),
        };
        let is_undecided = evidence.plan.may_roll_back() && evidence.record(handlers[0]).is_none();
        ensure!(receipts.contains(&&expected) || is_undecided, "expected {expected:?}, but found {receipts:?}");
        ensure!(evidence.record(handlers[0]).is_some() || evidence.may_be_pruned(), "the store has lost {expected:?}");
        handled += 1;
    }

    // A rollback can undo a failure whose handler has run. In a soak test, a failed task can expire before its handler.
    let is_expired = |receipt: &Receipt| evidence.plan.soak.is_some() && !guarded.contains(&receipt.failed);
    let is_pruned = |receipt: &Receipt| {
        evidence.status(&receipt.failed) == Some(Status::Failed) && evidence.record(&receipt.failed).is_none()
    };
    for receipt in receipts.into_values().flatten().filter(|receipt| !is_expired(receipt) && !is_pruned(receipt)) {
        let is_undone = evidence.plan.may_roll_back() && evidence.record(&receipt.handler).is_none();
        ensure!(is_undone, "a task that has not failed has an `on_failure` task: {receipt:?}");
    }
    for record in evidence.store.records.values().filter(|record| record.task.ends_with("_failed")) {
        ensure!(record.status == Status::Succeeded, "an `on_failure` task has not succeeded: {record:?}");
    }
    Ok(handled)
}

#[cfg(test)]
#[test]
fn each_failure_needs_exactly_one_complete_receipt() {
    use super::story::{Story, design, id};
    let story = |status| {
        let story = Story::new().accepted("a", 1, design(crate::plan::Feature::OnFailure)).stored(1, status);
        story.edited(1, |record| record.metadata.insert(ITEM, "a")).stored(2, Status::Succeeded)
    };
    let handled = |handler, key: Option<&str>| {
        let key = key.map(str::to_owned);
        Event::HandledFailure(Receipt { handler: id(handler), failed: id(1), error_kind: String::new(), key })
    };
    let failed = || story(Status::DeadLettered);
    failed().with(handled(2, Some("a"))).passes(check);
    failed().fails(check, "these `on_failure` tasks: []");
    failed().with(handled(2, None)).fails(check, "but found");
    failed()
        .with(handled(2, Some("a")))
        .stored(2, Status::Cancelled)
        .edited(2, |record| record.task = "guarded_failed".into())
        .fails(check, "has not succeeded");
    story(Status::Succeeded).with(handled(2, Some("a"))).fails(check, "has not failed");
    let twice = failed().with(handled(2, Some("a"))).with(handled(3, Some("a")));
    twice.fails(check, "these `on_failure` tasks");
    twice.fault(crate::plan::Kind::Failover, "", 1, 2).passes(check);
}
