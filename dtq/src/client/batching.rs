//! Batches concurrent enqueue calls of one task: calls made while another call is in flight share the next round trip.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex};

use tokio::runtime::{Handle, Id};
use tokio::sync::oneshot;

use crate::internal::lock;
use crate::store::{BATCH, EnqueueOutcome, Result, Store, StoreError};
use crate::types::{NewTask, QueueName};

/// Collects the enqueue calls of a client into batches.
pub(super) struct Batcher {
    store: Arc<dyn Store>,
    /// The calls that wait for the one in flight, by batch.
    waiting: Mutex<HashMap<BatchKey, Vec<WaitingCall>>>,
}

/// What the calls of a batch have in common. A call must not depend on a runtime that is blocked or shuts down before its
/// own, or on another queue, whose node may be down.
type BatchKey = (Id, QueueName);

/// An enqueue call that waits for the next batch.
struct WaitingCall {
    task: NewTask,
    reply: oneshot::Sender<Result<EnqueueOutcome>>,
}

impl Batcher {
    pub(super) fn new(store: Arc<dyn Store>) -> Arc<Self> {
        Arc::new(Self { store, waiting: Mutex::default() })
    }

    /// Enqueues tasks. A call of several tasks is sent alone, so that the store keeps them together. A call of one task is
    /// sent at once when no other one is in flight. Otherwise it waits and joins the next batch. A call that is dropped
    /// while it waits is not sent.
    pub(super) async fn enqueue(self: &Arc<Self>, mut tasks: Vec<NewTask>) -> Result<Vec<EnqueueOutcome>> {
        if tasks.len() != 1 {
            return self.store.enqueue(tasks).await;
        }
        let runtime = Handle::current();
        let key = (runtime.id(), tasks[0].queue.clone());
        let Some(reply) = self.join(key.clone(), &mut tasks) else {
            let _next = SendNext { batcher: self, runtime, key };
            return self.store.enqueue(tasks).await;
        };
        let reply = reply.await.unwrap_or_else(|_| {
            let store = self.store.address().to_owned();
            let detail = "the runtime of this call has ended".into();
            Err(StoreError::Unreachable { operation: "enqueue", store, detail, sent: true })
        });
        Ok(vec![reply?])
    }

    /// Moves the task to the next batch. Returns `None` when no call is in flight: the caller then sends the task itself.
    fn join(&self, key: BatchKey, task: &mut Vec<NewTask>) -> Option<oneshot::Receiver<Result<EnqueueOutcome>>> {
        match lock(&self.waiting).entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(Vec::new());
                None
            }
            Entry::Occupied(mut calls) => {
                let (reply, receiver) = oneshot::channel();
                calls.get_mut().push(WaitingCall { task: task.pop()?, reply });
                Some(receiver)
            }
        }
    }

    /// Takes the calls of the next batch. When none wait, the next call is sent at once.
    fn next(&self, key: &BatchKey) -> Vec<WaitingCall> {
        let mut waiting = lock(&self.waiting);
        let Some(calls) = waiting.get_mut(key) else { return Vec::new() };
        // Calls that were dropped are not sent.
        calls.retain(|call| !call.reply.is_closed());
        let next: Vec<_> = calls.drain(..calls.len().min(BATCH)).collect();
        if next.is_empty() {
            waiting.remove(key);
        }
        next
    }

    /// Sends the tasks of several calls in one round trip, and returns the store's reply to each call.
    async fn send_batch(&self, calls: Vec<WaitingCall>) {
        let (tasks, replies): (Vec<_>, Vec<_>) = calls.into_iter().map(|call| (call.task, call.reply)).unzip();
        let mut sent = self.store.enqueue(tasks).await.map(Vec::into_iter);
        for reply in replies {
            let answer = match &mut sent {
                Ok(accepted) => accepted.next().map(Ok),
                Err(error) => Some(Err(error.clone())),
            };
            // The call may have been dropped meanwhile.
            let _ = answer.map(|answer| reply.send(answer));
        }
    }
}

/// Sends the next batch when the call in flight ends or is dropped.
struct SendNext<'a> {
    batcher: &'a Arc<Batcher>,
    runtime: Handle,
    key: BatchKey,
}

impl Drop for SendNext<'_> {
    fn drop(&mut self) {
        let key = self.key.clone();
        let batcher = self.batcher.clone();
        let mut calls = batcher.next(&key);
        if !calls.is_empty() {
            self.runtime.spawn(async move {
                while !calls.is_empty() {
                    batcher.send_batch(std::mem::take(&mut calls)).await;
                    calls = batcher.next(&key);
                }
            });
        }
    }
}
