//! Batches concurrent single-task enqueue calls: calls made while another call is in flight share the next round trip.
//!
//! The first call is sent at once by its own caller, so a lone call needs no timer and no Tokio task. If a second call
//! arrives meanwhile, it spawns a [`Sender`], which sends one batch after the other until no call is pending.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex};

use dtq_core::internal::lock;
use dtq_core::internal::simulation::in_process;
use dtq_core::store::{BATCH, EnqueueOutcome, Result, Store, StoreError};
use dtq_core::types::{NewTask, QueueName};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tokio::runtime::{Handle, Id};
use tokio::sync::oneshot;

/// Collects the enqueue calls of a client into batches.
pub(super) struct Batcher {
    store: Arc<dyn Store>,
    /// Has an entry while a call is in flight.
    call_queues: Mutex<HashMap<BatchKey, CallQueue>>,
}

/// The Tokio runtime and the queue that the calls of a batch share. A call must not depend on a runtime that is blocked
/// or shuts down before its own, or on another queue, whose node may be down.
type BatchKey = (Id, QueueName);

/// A call that was sent at once. Its caller polls it, and so does the [`Sender`] if other calls wait for it.
type FirstCall = Shared<BoxFuture<'static, Result<Vec<EnqueueOutcome>>>>;

/// The calls with one [`BatchKey`].
struct CallQueue {
    /// The call in flight, or `None` once a [`Sender`] has taken over.
    first: Option<FirstCall>,
    pending: Vec<PendingCall>,
}

/// An enqueue call that waits for the next batch.
struct PendingCall {
    task: NewTask,
    reply: oneshot::Sender<Result<EnqueueOutcome>>,
}

impl Batcher {
    pub(super) fn new(store: Arc<dyn Store>) -> Arc<Self> {
        Arc::new(Self { store, call_queues: Mutex::default() })
    }

    /// Enqueues tasks. A call of several tasks is sent alone, so that the store keeps them together. A call of one task
    /// is sent at once when no other one is in flight. Otherwise it waits and joins the next batch. A call that is
    /// dropped while it waits is not sent.
    pub(super) async fn enqueue(self: &Arc<Self>, tasks: Vec<NewTask>) -> Result<Vec<EnqueueOutcome>> {
        let task = match <[NewTask; 1]>::try_from(tasks) {
            Ok([task]) => task,
            Err(tasks) => return self.store.enqueue(tasks).await,
        };
        let key = (Handle::current().id(), task.queue.clone());
        match self.join(&key, task) {
            Dispatch::Now(call) => {
                let guard = FirstCallGuard { batcher: self, key, call };
                guard.call.clone().await
            }
            Dispatch::Later(reply) => {
                let reply = reply.await.unwrap_or_else(|_| {
                    let store = self.store.location().address.clone();
                    let detail = "the Tokio runtime of this call has shut down".into();
                    // `true` means that the task may have been sent, because the runtime can shut down during its
                    // batch.
                    Err(StoreError::unreachable("enqueue", store, detail, true))
                });
                Ok(vec![reply?])
            }
        }
    }

    /// Makes a task the first call, or adds it to the next batch. The first task that has to wait starts the sender.
    fn join(self: &Arc<Self>, key: &BatchKey, task: NewTask) -> Dispatch {
        let mut call_queues = lock(&self.call_queues);
        let call_queue = match call_queues.entry(key.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let store = self.store.clone();
                let call = async move { store.enqueue(vec![task]).await }.boxed().shared();
                entry.insert(CallQueue { first: Some(call.clone()), pending: Vec::new() });
                return Dispatch::Now(call);
            }
        };
        let (reply, receiver) = oneshot::channel();
        call_queue.pending.push(PendingCall { task, reply });
        let first = call_queue.first.take();
        drop(call_queues);

        if let Some(first) = first {
            tokio::spawn(in_process(Sender { batcher: self.clone(), key: key.clone(), is_done: false }.run(first)));
        }
        Dispatch::Later(receiver)
    }

    /// Takes the calls of the next batch. If there are none, removes the call queue, and the sender must stop.
    fn next_batch(&self, key: &BatchKey) -> Vec<PendingCall> {
        let mut call_queues = lock(&self.call_queues);
        let Some(CallQueue { pending, .. }) = call_queues.get_mut(key) else { return Vec::new() };
        // Calls that were dropped are not sent.
        pending.retain(|call| !call.reply.is_closed());
        let next: Vec<_> = pending.drain(..pending.len().min(BATCH)).collect();
        if next.is_empty() {
            call_queues.remove(key);
        }
        next
    }

    /// Sends the tasks of several calls in one round trip, and returns the store's reply to each call.
    async fn send_batch(&self, calls: Vec<PendingCall>) {
        let (tasks, replies): (Vec<_>, Vec<_>) = calls.into_iter().map(|call| (call.task, call.reply)).unzip();
        let mut sent = self.store.enqueue(tasks).await.map(Vec::into_iter);
        for reply in replies {
            let answer = match &mut sent {
                Ok(accepted) => accepted.next().map(Ok),
                Err(error) => Some(Err(error.clone())),
            };
            if let Some(answer) = answer {
                // The call may have been dropped meanwhile.
                let _ = reply.send(answer);
            }
        }
    }
}

/// When a call is sent.
enum Dispatch {
    Now(FirstCall),
    Later(oneshot::Receiver<Result<EnqueueOutcome>>),
}

/// Removes the call queue when its first call ends or is dropped, unless a sender has taken over.
struct FirstCallGuard<'a> {
    batcher: &'a Batcher,
    key: BatchKey,
    call: FirstCall,
}

impl Drop for FirstCallGuard<'_> {
    fn drop(&mut self) {
        let mut call_queues = lock(&self.batcher.call_queues);
        let first = call_queues.get(&self.key).and_then(|call_queue| call_queue.first.as_ref());
        if first.is_some_and(|first| first.ptr_eq(&self.call)) {
            call_queues.remove(&self.key);
        }
    }
}

/// Completes the first call, and then sends the batches. It must not rely on the first caller, who may stop polling its
/// call without dropping it, as a buffered stream does.
struct Sender {
    batcher: Arc<Batcher>,
    key: BatchKey,
    is_done: bool,
}

impl Sender {
    async fn run(mut self, first: FirstCall) {
        // The first caller gets this reply, too.
        let _ = first.await;
        loop {
            let calls = self.batcher.next_batch(&self.key);
            if calls.is_empty() {
                self.is_done = true;
                return;
            }
            self.batcher.send_batch(calls).await;
        }
    }
}

impl Drop for Sender {
    /// Fails the pending calls if the runtime shuts down.
    fn drop(&mut self) {
        if !self.is_done {
            lock(&self.batcher.call_queues).remove(&self.key);
        }
    }
}
