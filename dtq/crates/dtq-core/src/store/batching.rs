//! Batches concurrent calls with one item each: calls made while another call is in flight share the next round trip.
//!
//! The first call is sent at once by its own caller, so a lone call needs no timer and no Tokio task. If a second call
//! arrives meanwhile, it spawns a `Sender`, which sends one batch after the other until no call is pending.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tokio::runtime::{Handle, Id};
use tokio::sync::oneshot;

use super::{BATCH, EnqueueOutcome, Result, Store, StoreError, StoreLocation};
use crate::internal::lock;
use crate::internal::simulation::in_process;
use crate::types::{NewTask, QueueName};

/// An item of an operation that takes many.
pub trait Batchable: Sized + Send + 'static {
    /// The name of the operation, for errors.
    const OPERATION: &str;
    /// What sends the items.
    type Store: Clone + Send + Sync + 'static;
    /// The reply for one item.
    type Reply: Clone + Send + Sync + 'static;

    /// Sends items of one queue, and returns a reply for each.
    fn send(store: &Self::Store, items: Vec<Self>) -> impl Future<Output = Result<Vec<Self::Reply>>> + Send;
}

/// Collects calls into batches.
pub struct Batcher<T: Batchable> {
    address: String,
    /// Has an entry while a call is in flight.
    call_queues: Mutex<HashMap<BatchKey, CallQueue<T>>>,
}

/// The Tokio runtime and the queue that the calls of a batch share. A call must not depend on a runtime that is blocked
/// or shuts down before its own, or on another queue, whose node may be down.
type BatchKey = (Id, QueueName);

/// A call that was sent at once. Its caller polls it, and so does the [`Sender`] if other calls wait for it.
type FirstCall<T> = Shared<BoxFuture<'static, Result<Vec<<T as Batchable>::Reply>>>>;

/// The calls with one [`BatchKey`].
struct CallQueue<T: Batchable> {
    /// The call in flight, or `None` once a [`Sender`] has taken over.
    first: Option<FirstCall<T>>,
    pending: Vec<PendingCall<T>>,
}

/// A call that waits for the next batch.
struct PendingCall<T: Batchable> {
    item: T,
    reply: oneshot::Sender<Result<T::Reply>>,
}

impl<T: Batchable> Batcher<T> {
    /// Creates one for the store at this location.
    pub fn new(location: &StoreLocation) -> Arc<Self> {
        Arc::new(Self { address: location.address.clone(), call_queues: Mutex::default() })
    }

    /// Sends an item, and returns what the store returns for a batch of one. The call is sent at once when no other one
    /// is in flight. Otherwise it waits and joins the next batch. A call that is dropped while it waits is not sent.
    pub async fn call(self: &Arc<Self>, store: &T::Store, queue: QueueName, item: T) -> Result<Vec<T::Reply>> {
        let key = (Handle::current().id(), queue);
        match self.join(store, &key, item) {
            Dispatch::Now(call) => {
                let guard = FirstCallGuard { batcher: self, key, call };
                guard.call.clone().await
            }
            Dispatch::Later(reply) => {
                let reply = reply.await.unwrap_or_else(|_| {
                    let detail = "the Tokio runtime of this call has shut down".into();
                    // `true` means that the item may have been sent, because the runtime can shut down during its
                    // batch.
                    Err(StoreError::unreachable(T::OPERATION, self.address.clone(), detail, true))
                });
                Ok(vec![reply?])
            }
        }
    }

    /// Makes an item the first call, or adds it to the next batch. The first item that has to wait starts the sender.
    fn join(self: &Arc<Self>, store: &T::Store, key: &BatchKey, item: T) -> Dispatch<T> {
        let mut call_queues = lock(&self.call_queues);
        let call_queue = match call_queues.entry(key.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let store = store.clone();
                let call = async move { T::send(&store, vec![item]).await }.boxed().shared();
                entry.insert(CallQueue { first: Some(call.clone()), pending: Vec::new() });
                return Dispatch::Now(call);
            }
        };
        let (reply, receiver) = oneshot::channel();
        call_queue.pending.push(PendingCall { item, reply });
        let first = call_queue.first.take();
        drop(call_queues);

        if let Some(first) = first {
            let sender = Sender { batcher: self.clone(), store: store.clone(), key: key.clone(), is_done: false };
            tokio::spawn(in_process(sender.run(first)));
        }
        Dispatch::Later(receiver)
    }

    /// Takes the calls of the next batch. If there are none, removes the call queue, and the sender must stop.
    fn next_batch(&self, key: &BatchKey) -> Vec<PendingCall<T>> {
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
}

/// When a call is sent.
enum Dispatch<T: Batchable> {
    Now(FirstCall<T>),
    Later(oneshot::Receiver<Result<T::Reply>>),
}

/// Removes the call queue when its first call ends or is dropped, unless a sender has taken over.
struct FirstCallGuard<'a, T: Batchable> {
    batcher: &'a Batcher<T>,
    key: BatchKey,
    call: FirstCall<T>,
}

impl<T: Batchable> Drop for FirstCallGuard<'_, T> {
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
struct Sender<T: Batchable> {
    batcher: Arc<Batcher<T>>,
    store: T::Store,
    key: BatchKey,
    is_done: bool,
}

impl<T: Batchable> Sender<T> {
    async fn run(mut self, first: FirstCall<T>) {
        // The first caller gets this reply, too.
        let _ = first.await;
        loop {
            let calls = self.batcher.next_batch(&self.key);
            if calls.is_empty() {
                self.is_done = true;
                return;
            }
            self.send_batch(calls).await;
        }
    }

    /// Sends the items of several calls in one round trip, and returns the store's reply to each call.
    async fn send_batch(&self, calls: Vec<PendingCall<T>>) {
        let (items, replies): (Vec<_>, Vec<_>) = calls.into_iter().map(|call| (call.item, call.reply)).unzip();
        let mut sent = T::send(&self.store, items).await.map(Vec::into_iter);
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

impl<T: Batchable> Drop for Sender<T> {
    /// Fails the pending calls if the runtime shuts down.
    fn drop(&mut self) {
        if !self.is_done {
            lock(&self.batcher.call_queues).remove(&self.key);
        }
    }
}

impl Batchable for NewTask {
    const OPERATION: &str = "enqueue";
    type Store = Arc<dyn Store>;
    type Reply = EnqueueOutcome;

    fn send(store: &Self::Store, tasks: Vec<Self>) -> impl Future<Output = Result<Vec<EnqueueOutcome>>> + Send {
        store.enqueue(tasks)
    }
}
