//! What must hold for the hooks.
//!
//! The checks read only the final state of the store. A failover or a power failure takes back whole transitions with their
//! events, so that state is consistent under every fault. The ledgers are not: a paused worker continues a stale attempt.

use std::collections::{BTreeSet, HashMap};

use anyhow::{Context, ensure};
use dtq::types::{ErrorKind, Record, Status, TaskId};
use dtq::{Client, Task};
use serde::Serialize;

use super::{Behavior, KEY_ID, QUEUE, Receipt, hook, hook_failed, name, plan, token_of};
use crate::args::Options;
use crate::order::{self, Position};

/// How much was checked.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub(crate) struct Counts {
    pub(crate) ordered_starts: usize,
    /// Permanent failures, each with its `on_failure` task.
    pub(crate) failures: usize,
    /// The failures whose last attempt was lost with its worker.
    pub(crate) failures_by_lost_workers: usize,
}

/// Checks all hooks after the workers have stopped, and adds the problems.
pub(crate) async fn check(client: &Client, options: &Options, problems: &mut Vec<String>) -> anyhow::Result<Counts> {
    let hooks = records(client, hook::DEF.name).await?;
    let by_name: HashMap<_, _> = hooks.iter().map(|record| (record.idempotency_key.as_deref(), record)).collect();
    let mut positions = HashMap::new();
    for group in plan(options) {
        for (index, behavior) in group.hooks.iter().enumerate() {
            let name = name(group.customer, index);
            let Some(record) = by_name.get(&Some(name.as_str())) else {
                if !options.may_lose_accepted() {
                    problems.push(format!("the store does not know {name}"));
                }
                continue;
            };
            let position = Position { group: group.customer, index };
            positions.insert(record.id.clone(), position);
            if let Err(problem) = check_record(record, *behavior, position) {
                problems.push(format!("{problem}: {record:?}"));
            }
        }
    }

    let order = order::check(client, QUEUE, &positions).await?;
    problems.extend(order.problems);

    let mut receipts = Vec::new();
    for record in records(client, hook_failed::DEF.name).await? {
        match receipt(&record) {
            Ok(receipt) => receipts.push(receipt),
            Err(problem) => problems.push(format!("{problem:#}: {record:?}")),
        }
    }
    problems.extend(wrong_receipts(&hooks, &receipts));

    let is_lost = |receipt: &&Receipt| receipt.error_kind == ErrorKind::WorkerLost.as_str();
    Ok(Counts {
        ordered_starts: order.starts,
        failures: receipts.len(),
        failures_by_lost_workers: receipts.iter().filter(is_lost).count(),
    })
}

/// Returns the records of all tasks with this name.
async fn records(client: &Client, task: &str) -> anyhow::Result<Vec<Record>> {
    let listed = client.queue(QUEUE).tasks().task(task).list(usize::MAX).await?;
    let ids: BTreeSet<TaskId> = listed.into_iter().map(|summary| summary.id).collect();
    let mut records = Vec::new();
    for id in &ids {
        records.extend(client.get(id).await?);
    }
    Ok(records)
}

fn check_record(record: &Record, behavior: Behavior, position: Position) -> anyhow::Result<()> {
    ensure!(record.status == behavior.end(), "a hook that is designed as {behavior:?} is {}", record.status);
    let payload = String::from_utf8_lossy(&record.payload);
    let has_ciphertext = payload.contains(&format!(r#""$secret":"{KEY_ID}:"#));
    let has_plaintext = payload.contains(&token_of(position.group, position.index));
    ensure!(has_ciphertext && !has_plaintext, "the token of a hook is not encrypted");
    Ok(())
}

fn receipt(record: &Record) -> anyhow::Result<Receipt> {
    ensure!(record.status == Status::Succeeded, "an `on_failure` task is {}", record.status);
    serde_json::from_slice(record.result.as_deref().unwrap_or_default()).context("an `on_failure` task has no receipt")
}

/// Describes each hook that does not have exactly the receipts that its status requires, and each receipt without a hook.
fn wrong_receipts(hooks: &[Record], receipts: &[Receipt]) -> Vec<String> {
    let mut by_hook: HashMap<&TaskId, Vec<&Receipt>> = HashMap::new();
    for receipt in receipts {
        by_hook.entry(&receipt.failed).or_default().push(receipt);
    }

    let mut problems = Vec::new();
    for record in hooks {
        let found = by_hook.remove(&record.id).unwrap_or_default();
        let expected = expected_receipt(record);
        if !found.iter().copied().eq(&expected) {
            problems.push(format!("the `on_failure` tasks of {} received {found:?}, not {expected:?}", record.id));
        }
    }
    problems.extend(by_hook.keys().map(|id| format!("an `on_failure` task names the unknown task {id}")));
    problems
}

fn expected_receipt(record: &Record) -> Option<Receipt> {
    (record.status == Status::DeadLettered).then(|| Receipt {
        failed: record.id.clone(),
        error_kind: record.last_failure().map(|failure| failure.kind.to_string()).unwrap_or_default(),
        request: record.idempotency_key.clone(),
        has_token: true,
    })
}

#[cfg(test)]
mod tests {
    use dtq::types::{Priority, QueueName};

    use super::*;

    fn record(status: Status) -> Record {
        let id = TaskId::new(QueueName::default(), Priority::default(), 0, 1);
        dtq_tests::with!(Record::new(id, "hook"), status = status, idempotency_key = Some(name(0, 0)))
    }

    #[test]
    fn each_failure_needs_exactly_one_complete_receipt() {
        let failed = [record(Status::DeadLettered)];
        let receipt = expected_receipt(&failed[0]).unwrap();
        let problems = |hooks: &[Record], receipts: Vec<Receipt>| wrong_receipts(hooks, &receipts).len();

        assert_eq!(problems(&failed, vec![receipt.clone()]), 0);
        assert_eq!(problems(&failed, vec![]), 1);
        assert_eq!(problems(&failed, vec![receipt.clone(), receipt.clone()]), 1);
        assert_eq!(problems(&failed, vec![Receipt { request: None, ..receipt.clone() }]), 1);
        assert_eq!(problems(&failed, vec![Receipt { has_token: false, ..receipt.clone() }]), 1);
        assert_eq!(problems(&[record(Status::Succeeded)], vec![receipt.clone()]), 1);
        assert_eq!(problems(&[], vec![receipt]), 1);
    }

    #[test]
    fn an_unencrypted_token_is_a_problem() {
        for (token, is_ok) in [(r#"{"$secret":"chaos:AA"}"#, true), (r#"{"$secret":":AA"}"#, false)] {
            let record = dtq_tests::with!(record(Status::Succeeded), payload = token.into());
            assert_eq!(check_record(&record, Behavior::Succeeds, Position { group: 0, index: 0 }).is_ok(), is_ok);
        }
    }
}
