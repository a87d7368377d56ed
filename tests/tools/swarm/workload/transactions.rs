//! The same calls in transactions. Each is repeated until its commit is confirmed.

use dtq::admin::TaskChanges;
use dtq::database::ActionError;
use dtq::types::{Record, TaskId};
use dtq::{Call, KeyLookup, Task};

use super::{Caller, NEVER, Reply};
use crate::database::Database;
use crate::handlers::{simple, work};
use crate::ledger::{Accepted, Event, Promise, now};
use crate::plan::Feature;
use crate::run::eventually;

/// Returns the task that has a call's key, if the record is that of a committed call which the store has refused.
pub(crate) fn owner_of_refused(record: &Record) -> Option<TaskId> {
    let rest = record.last_failure()?.message.strip_prefix("its key belongs to task ")?;
    rest.split_once(',')?.0.parse().ok()
}

impl Caller<'_> {
    /// Some calls are first made in a transaction that is rolled back.
    pub(super) async fn enqueue_in<T: Task>(
        &self,
        database: &Database,
        call: impl Fn() -> Call<T>,
    ) -> anyhow::Result<Reply> {
        let sent = now();
        let commit = async || {
            if fastrand::u8(..8) == 0 {
                let mut tx = database.begin().await?;
                self.ledger.write(Event::RolledBack(call().in_transaction(&mut tx).await?.id().clone()));
                tx.rollback().await?;
            }
            let mut tx = database.begin().await?;
            let handle = call().in_transaction(&mut tx).await?;
            tx.commit().await?;
            anyhow::Ok(handle)
        };
        let commit_unless_ended = async || match commit().await {
            Ok(handle) => Ok(Ok(handle)),
            Err(error) => match error.downcast_ref() {
                Some(dtq::EnqueueError::NotSucceeded { id, .. }) => Ok(Err(id.clone())),
                _ => Err(error),
            },
        };
        let handle = match eventually(commit_unless_ended).await? {
            Ok(handle) => handle,
            Err(id) => return Ok(Reply { id, is_new: false, sent }),
        };
        let owner = match eventually(async || handle.merged_into().await).await? {
            // The key's task can fail between the call and its commit.
            None => eventually(async || handle.record().await).await?.as_ref().and_then(owner_of_refused),
            merged => merged,
        };
        Ok(Reply { is_new: owner.is_none(), id: owner.unwrap_or_else(|| handle.id().clone()), sent })
    }

    /// The queue drains only if the cancellation reaches all of these tasks.
    pub(crate) async fn commit_many_calls(&self, database: &Database) -> anyhow::Result<()> {
        eventually(async || {
            let mut tx = database.begin().await?;
            let calls = simple::enqueue_many((0..2000).map(|n| (format!("bulk-{n}"), 0)));
            calls.group("bulk").delay(NEVER).on(self.client).in_transaction(&mut tx).await?;
            simple::tasks().group("bulk").on(self.client).cancel("swarm").in_transaction(&mut tx).await?;
            anyhow::Ok(tx.commit().await?)
        })
        .await
    }

    pub(super) async fn cancel_in(
        &self,
        database: &Database,
        Accepted { key, id, promise, .. }: &Accepted,
    ) -> anyhow::Result<()> {
        let is_keyed_work =
            matches!(promise, Promise::Task(design) if design.is_keyed && design.feature == Feature::Cancellation);
        let by = eventually(async || {
            let cancel = if is_keyed_work {
                KeyLookup::<work>::new(key).queue(id.queue().as_str()).on(self.client).cancel("swarm")
            } else {
                self.client.cancel(id, "swarm")
            };
            let mut tx = database.begin().await?;
            cancel.in_transaction(&mut tx).await?;
            tx.commit().await?;
            anyhow::Ok(database.now().await?)
        })
        .await?;
        // A workflow runs again to compensate.
        if let Promise::Task(_) = promise {
            self.ledger.write(Event::CancellationCommitted { task: id.clone(), by });
        }
        Ok(())
    }

    pub(super) async fn change_in(
        &self,
        database: &Database,
        id: &TaskId,
        changes: &[TaskChanges],
    ) -> anyhow::Result<()> {
        eventually(async || {
            let mut tx = database.begin().await?;
            for changes in changes {
                match self.client.change(id, *changes, "swarm").in_transaction(&mut tx).await {
                    Err(ActionError::Unchangeable(_)) => {}
                    result => result?,
                }
            }
            anyhow::Ok(tx.commit().await?)
        })
        .await
    }
}
