//! Counts the tasks to which an action would apply. The store decides, with the checks that it makes before the action.

use std::collections::BTreeSet;

use super::BulkReport;
use crate::client::Client;
use crate::store::{ActionOutcome, ActionRequest, StoreError, Target, TaskAction};
use crate::types::{Actor, QueueName, TaskId, TaskSummary};

/// A dry run of one action, over any number of calls.
#[derive(Default)]
pub(super) struct DryRun {
    /// The unique keys that requeued tasks would hold by now, each with its queue and task name.
    taken_keys: BTreeSet<(QueueName, String, String)>,
}

impl DryRun {
    /// Returns those tasks to which the action would apply, and adds the others to `skipped`. All are in one queue.
    pub(super) async fn filter(
        &mut self,
        client: &Client,
        action: &TaskAction,
        tasks: Vec<TaskSummary>,
        skipped: &mut BulkReport,
    ) -> Result<Vec<TaskSummary>, StoreError> {
        let targets = tasks.iter().map(|task| Target { id: task.id.clone(), finished_at: task.finished_at });
        let outcomes = outcomes(client, action, targets.collect()).await?;
        let mut applicable = Vec::new();
        for (task, outcome) in tasks.into_iter().zip(outcomes) {
            if !outcome.is_applied() {
                skipped.add(task.id, outcome);
            } else if self.take_key(action, &task.id, &task.task, task.unique_key.as_deref()) {
                applicable.push(task);
            } else {
                skipped.skipped += 1;
            }
        }
        Ok(applicable)
    }

    /// Returns false if the action would have given the unique key of a task to an earlier one.
    fn take_key(&mut self, action: &TaskAction, id: &TaskId, name: &str, key: Option<&str>) -> bool {
        match (action, key) {
            (TaskAction::Requeue { .. }, Some(key)) => {
                self.taken_keys.insert((id.queue().clone(), name.to_owned(), key.to_owned()))
            }
            _ => true,
        }
    }
}

impl Client {
    /// Returns the number of these tasks to which an action would apply.
    pub(crate) async fn dry_run_on_ids(&self, ids: &[TaskId], action: &TaskAction) -> Result<u64, StoreError> {
        let mut dry_run = DryRun::default();
        let mut count = 0;
        for id in BTreeSet::from_iter(ids) {
            if outcomes(self, action, vec![id.clone().into()]).await? == [ActionOutcome::Done]
                && let Some(task) = self.get(id).await?
            {
                count += u64::from(dry_run.take_key(action, id, &task.task, task.unique_key.as_deref()));
            }
        }
        Ok(count)
    }
}

/// Returns for each task of one queue the outcome that the action would have for it alone.
async fn outcomes(
    client: &Client,
    action: &TaskAction,
    targets: Vec<Target>,
) -> Result<Vec<ActionOutcome>, StoreError> {
    let Some(first) = targets.first() else { return Ok(Vec::new()) };
    let request = ActionRequest {
        queue: first.id.queue().clone(),
        targets,
        action: action.clone(),
        description: String::new(),
        actor: Actor::new("", ""),
        dry_run: true,
    };
    client.store().act(request).await
}
