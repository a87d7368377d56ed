//! The calls of each feature. A call is repeated until the store accepts it, and the ledger records its expected
//! outcome.
//!
//! The producer process enqueues the tasks in `producer.rs`. The main process makes all other calls.

pub(crate) mod producer;
mod transactions;
pub(crate) mod workflows;

use dtq::ActionOutcome;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dtq::types::limits::LimitChanges;
use dtq::types::{Status, TaskId};
use dtq::{Call, Client, EnqueueError, Idempotency, Task, UniqueMode};
use fastrand::Rng;
use futures_util::future::try_join_all;
use redis::FromRedisValue;
use tokio::time::sleep;

use crate::database::Database;
use crate::handlers::{self, Behavior, ITEM, Job, batched, debounced, resumed, simple, work};
use crate::ledger::{Accepted, Event, Ledger, Micros, Promise, now};
use crate::plan::{Feature, Plan};
use crate::run::{Run, eventually};
pub(crate) use producer::Design;
pub(crate) use transactions::owner_of_refused;
pub(crate) use workflows::Scenario;

/// The metadata key whose value is the round of the run.
pub(crate) const ROUND: &str = "round";

/// The items of a feature cycle through this many variants. A run has each of them, however slow the machine is.
const VARIANTS: u32 = 6;

/// The delay of a task that must be cancelled, or else its queue never drains.
const NEVER: Duration = Duration::from_secs(7 * 86_400);

/// Streams are trimmed to this length, which is far more than a subscriber can fall behind.
const STREAM_LENGTH: &str = "5000";

/// One unit of a feature's workload. Its choices depend only on the seed and its key.
pub(crate) struct Item {
    key: String,
    number: u32,
    variant: u32,
    rng: Rng,
}

/// A process that enqueues tasks.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) client: &'a Client,
    pub(crate) ledger: &'a Ledger,
    pub(crate) folder: &'a Path,
}

/// The reply to an enqueue, and when the call was sent.
struct Reply {
    id: TaskId,
    is_new: bool,
    sent: Micros,
}

impl Caller<'_> {
    /// Returns the file whose existence ends the workload of this round.
    pub(crate) fn end_marker(&self) -> PathBuf {
        self.folder.join(format!("end-{}", self.plan.round))
    }

    /// Creates items of a feature, a few each second. After a kill, it repeats the item that was interrupted.
    async fn keep_calling(
        &self,
        feature: Feature,
        call: impl AsyncFn(Item) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let called = self.ledger.select(|event| (*event == Event::Called(feature)).then_some(()));
        for number in called.len() as u32.. {
            let key = format!("{feature:?}-{}-{number}", self.plan.round);
            let mut rng = self.plan.rng(&key);
            sleep(Duration::from_millis(rng.u64(50..350))).await;
            call(Item { key, number, variant: number % VARIANTS, rng }).await?;
            self.ledger.write(Event::Called(feature));
            if number + 1 >= VARIANTS && self.end_marker().exists() {
                break;
            }
        }
        Ok(())
    }

    /// Adds the options that all tasks have.
    fn label<T: Task>(&self, key: &str, call: Call<T>) -> Call<T> {
        call.retention(self.plan.retention()).meta(ROUND, self.plan.round.to_string()).meta(ITEM, key).on(self.client)
    }

    pub(crate) fn idempotency(&self, key: &str) -> Idempotency {
        Idempotency::new(key).keep(self.plan.retention())
    }

    /// Repeats a call while the store is unavailable. Any other error fails the run.
    async fn enqueue<T: Task>(&self, key: &str, call: impl Fn() -> Call<T>) -> anyhow::Result<Reply> {
        if let Some(database) = Database::sometimes() {
            return Box::pin(self.enqueue_in(database, || self.label(key, call()))).await;
        }
        let reply = eventually(async || {
            let sent = now();
            match self.label(key, call()).await {
                Ok(handle) => Ok(Ok(Reply { id: handle.id().clone(), is_new: !handle.is_duplicate(), sent })),
                Err(EnqueueError::BeingCancelled { id, .. } | EnqueueError::NotSucceeded { id, .. }) => {
                    Ok(Ok(Reply { id, is_new: false, sent }))
                }
                Err(EnqueueError::Store { cause, .. }) if cause.is_transient() => Err(cause),
                Err(error) => Ok(Err(error)),
            }
        });
        Ok(reply.await??)
    }

    /// Enqueues a task that must write `key` to the ledger.
    pub(crate) async fn submit<T: Task>(&self, key: &str, call: impl Fn() -> Call<T>) -> anyhow::Result<TaskId> {
        let Reply { id, sent, .. } = self
            .enqueue(key, || call().max_attempts(self.plan.max_attempts()).max_crashes(self.plan.max_crashes()))
            .await?;
        self.ledger.write(Event::Expected { key: key.to_owned(), sent });
        Ok(id)
    }

    /// Enqueues a task whose record and attempts must keep a promise.
    async fn promise<T: Task>(
        &self,
        key: &str,
        promise: Promise,
        call: impl Fn() -> Call<T>,
    ) -> anyhow::Result<Accepted> {
        let Reply { id, is_new, sent } = self.enqueue(key, call).await?;
        let accepted = Accepted { key: key.to_owned(), id, between: (sent, now()), is_new, promise };
        self.ledger.write(Event::Accepted(accepted.clone()));
        Ok(accepted)
    }

    async fn cancel(&self, task @ Accepted { id, promise, .. }: &Accepted, after: Duration) -> anyhow::Result<()> {
        sleep(after).await;
        self.ledger.write(Event::Cancelling(id.clone()));
        if let Some(database) = Database::sometimes() {
            Box::pin(self.cancel_in(database, task)).await?;
            // Meanwhile, the workers must notice the commit by themselves.
            sleep(after).await;
            let record = eventually(async || self.client.get(id).await).await?;
            if matches!(promise, Promise::Task(_)) && record.is_some_and(|record| record.status == Status::Cancelled) {
                self.ledger.write(Event::Cancelled(id.clone()));
            }
            return Ok(());
        }
        let is_cancelled = match eventually(async || self.client.cancel(id, "swarm").await).await? {
            ActionOutcome::Done => true,
            // The reply to an earlier call was lost. A workflow may have started by then, and its steps can outlast it.
            ActionOutcome::InvalidStatus(Status::Cancelled) => matches!(promise, Promise::Task(_)),
            _ => false,
        };
        if is_cancelled {
            self.ledger.write(Event::Cancelled(id.clone()));
        }
        Ok(())
    }
}

impl Run {
    /// Makes the calls of the main process until the workload ends.
    pub(crate) async fn keep_calling(&self) -> anyhow::Result<()> {
        let features = self.plan.features.iter().filter(|feature| !feature.is_produced());
        let caller = self.caller();
        let calls =
            features.map(|&feature| caller.keep_calling(feature, async move |item| self.call(feature, item).await));
        try_join_all(calls).await.map(drop)
    }

    async fn call(&self, feature: Feature, mut item: Item) -> anyhow::Result<()> {
        let caller = self.caller();
        let queues: Vec<_> = self.plan.queues().into_iter().filter(|queue| *queue != "threads").collect();
        let (queue, millis) = (queues[item.rng.usize(..queues.len())], item.rng.u64(..400));
        let key = item.key.clone();
        let task = || simple::enqueue(key.clone(), millis).queue(queue);
        match feature {
            Feature::Batches => drop(caller.submit(&key, || batched::enqueue(key.clone())).await?),
            Feature::Checkpoints => drop(caller.submit(&key, || resumed::enqueue(key.clone())).await?),
            Feature::Debounce => {
                caller
                    .enqueue(&key, || {
                        debounced::enqueue(key.clone(), 1)
                            .max_attempts(self.plan.max_attempts())
                            .max_crashes(self.plan.max_crashes())
                    })
                    .await?;
                caller.submit(&format!("{key}/2"), || debounced::enqueue(key.clone(), 2)).await?;
            }
            Feature::UniqueKeys => {
                // A unique key stays in its task's queue.
                let task = || simple::enqueue(key.clone(), millis);
                caller
                    .enqueue(&key, || {
                        task()
                            .unique(key.as_str())
                            .unique_mode(UniqueMode::UntilFinished)
                            .max_attempts(self.plan.max_attempts())
                            .max_crashes(self.plan.max_crashes())
                    })
                    .await?;
                caller.submit(&key, || task().unique(key.as_str()).unique_mode(UniqueMode::UntilFinished)).await?;
            }
            Feature::Outbox => {
                // The task has no idempotency key, so only its receipt prevents a duplicate.
                let call = work::enqueue(Job { key: key.clone(), millis, behavior: Behavior::Succeeds });
                let mut tx = self.database.pool.begin().await?;
                caller
                    .label(
                        &key,
                        call.queue(queue).max_attempts(self.plan.max_attempts()).max_crashes(self.plan.max_crashes()),
                    )
                    .via_outbox(&mut tx)
                    .await?;
                let is_committed = item.variant != 1;
                if is_committed { tx.commit().await } else { tx.rollback().await }?;
                self.ledger.write(Event::Transaction { key, is_committed });
            }
            Feature::Workflows => self.start_workflows(&item).await?,
            Feature::Streams | Feature::Claiming => self.publish(feature, &key).await?,
            // Equal values, which only their deliveries distinguish.
            Feature::ReliableLists => {
                try_join_all((0..4).map(|_| self.publish(feature, "ReliableLists-"))).await?;
            }
            Feature::OperatorActions if item.variant < 3 => self.operate(queue, item.variant).await?,
            Feature::OperatorActions if item.rng.bool() => {
                // Each change races with the workers' claims.
                let id = caller.submit(&key, || task().idempotency_key(caller.idempotency(&key))).await?;
                let to = dtq::admin::TaskChanges::new();
                let last = to.priority(4).delay(Duration::ZERO);
                if let Some(database) = Database::sometimes() {
                    // In any other order, the task would never run.
                    return caller.change_in(database, &id, &[to.priority(9).delay(NEVER), last]).await;
                }
                for changes in [to.priority(9), to.delay(Duration::from_millis(millis)), last] {
                    eventually(async || self.client.change(&id, changes, "swarm").await).await?;
                }
            }
            Feature::OperatorActions => {
                let id = caller.submit(&key, || task().idempotency_key(caller.idempotency(&key))).await?;
                self.ledger.write(Event::Requeuing(id.clone()));
                eventually(async || self.client.cancel(&id, "swarm").await).await?;
                eventually(async || self.client.requeue([id.clone()]).send("swarm").await).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Pauses a queue, limits it or prunes it, and undoes that.
    async fn operate(&self, name: &str, variant: u32) -> anyhow::Result<()> {
        let queue = self.client.queue(name);
        match variant {
            0 => eventually(async || queue.pause("swarm").await.map(drop)).await?,
            1 => eventually(async || queue.set_limits(LimitChanges::new().concurrency(2), "swarm").await).await?,
            _ => eventually(async || queue.prune(0, "swarm").await.map(drop)).await?,
        }
        sleep(Duration::from_millis(300)).await;
        eventually(async || self.lift_restrictions(name).await).await
    }

    pub(crate) async fn lift_restrictions(&self, name: &str) -> anyhow::Result<()> {
        let queue = self.client.queue(name);
        queue.resume("swarm").await?;
        Ok(queue.set_limits(LimitChanges::new().no_concurrency(), "swarm").await?)
    }

    async fn publish(&self, feature: Feature, key: &str) -> anyhow::Result<()> {
        let sent = now();
        eventually(async || self.send_message(feature, key).await).await?;
        self.ledger.write(Event::Expected { key: key.to_owned(), sent });
        Ok(())
    }

    /// Sends a message to the subscriber of a feature.
    pub(crate) async fn send_message(&self, feature: Feature, key: &str) -> anyhow::Result<()> {
        let words: &[&str] = match feature {
            Feature::Streams => &["XADD", handlers::STREAM, "MAXLEN", "~", STREAM_LENGTH, "*", "payload", key],
            Feature::Claiming => &["XADD", handlers::CLAIMING, "MAXLEN", "~", STREAM_LENGTH, "*", "payload", key],
            _ => &["LPUSH", handlers::LIST, key],
        };
        self.ask_messages(redis::Cmd::new().arg(words)).await
    }

    /// Runs a command on the subscribers' Redis server.
    pub(crate) async fn ask_messages<T: FromRedisValue>(&self, command: &redis::Cmd) -> anyhow::Result<T> {
        Ok(command.query_async(&mut self.messages.get_multiplexed_async_connection().await?).await?)
    }
}
