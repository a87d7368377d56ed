//! Searches the histories of the child workflows that have not succeeded, at any depth.

use std::collections::HashSet;

use dtq_core::store::{Store, StoreError};
use dtq_core::types::TaskId;

use super::journal::Journal;
use super::outline::Outline;

pub(super) struct Descendant {
    pub(super) id: TaskId,
    /// `None` if its history is damaged.
    pub(super) journal: Option<Journal>,
}

/// Returns the journal of an [`Outline`], or `None` if the history is damaged. The journal of a task that is not a
/// workflow is empty.
pub(super) async fn read_journal(store: &dyn Store, task: &TaskId) -> Result<Option<Journal>, StoreError> {
    Ok(Journal::new(Outline::read(store, task).await?.history).ok())
}

/// Returns a descendant that has ended without success, and whose journal meets a condition.
pub(super) async fn find(
    store: &dyn Store,
    root: &Journal,
    condition: impl Fn(Option<&Journal>) -> bool,
) -> Result<Option<Descendant>, StoreError> {
    let mut seen = HashSet::new();
    let mut unread = Vec::from_iter(unsuccessful_children(root));
    while let Some(id) = unread.pop() {
        let journal = read_journal(store, &id).await?;
        if condition(journal.as_ref()) {
            return Ok(Some(Descendant { id, journal }));
        }
        unread.extend(journal.iter().flat_map(unsuccessful_children).filter(|child| seen.insert(child.clone())));
    }
    Ok(None)
}

fn unsuccessful_children(journal: &Journal) -> impl Iterator<Item = TaskId> {
    let steps = journal.commands().filter(|step| step.calls_workflow);
    let ends = steps.filter_map(|step| journal.tasks.get(&step.number)).flat_map(|tasks| tasks.ends.values());
    ends.filter(|end| end.status.is_unsuccessful() && !end.shared).filter_map(|end| end.task.clone())
}

/// Returns true if a workflow, or a descendant that has not succeeded, has begun a compensation. A damaged history may
/// hide one, so it counts too.
pub(super) async fn has_compensated(store: &dyn Store, workflow: &TaskId) -> Result<bool, StoreError> {
    let Some(journal) = read_journal(store, workflow).await? else { return Ok(true) };
    if journal.saga.has_compensated() {
        return Ok(true);
    }
    let descendant = find(store, &journal, |child| child.is_none_or(|child| child.saga.has_compensated())).await?;
    Ok(descendant.is_some())
}
