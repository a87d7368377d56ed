//! Lets small calls for one task each share a statement if many are made at the same time, see sharing.sql.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dtq_core::store::batching::{Batchable, Batcher};
use dtq_core::store::{Result, StoreLocation};
use dtq_core::types::QueueName;
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::PostgresStore;
use crate::call::Call;
use crate::json::object;

/// The most attachments and bytes of a call that shares a statement. They keep a whole batch short.
const MAX_ATTACHMENTS: usize = 16;
const MAX_BYTES: usize = 32 << 10;

/// How many calls may be in flight alone. A call that waits for a batch takes up to twice as long, which pays only if
/// there are many.
const MAX_ALONE: usize = 3;

/// Calls that need the lock of their queue are batched separately, so that the others do not wait for it.
#[derive(Clone)]
pub(crate) struct Batchers {
    alone: Arc<Semaphore>,
    with_lock: Arc<Batcher<SharedCall>>,
    without_lock: Arc<Batcher<SharedCall>>,
}

impl Batchers {
    pub(crate) fn new(location: &StoreLocation) -> Self {
        Self {
            alone: Semaphore::new(MAX_ALONE).into(),
            with_lock: Batcher::new(location),
            without_lock: Batcher::new(location),
        }
    }
}

/// A call of an operation that `apply_batch` supports.
#[derive(Clone)]
pub(crate) struct SharedCall {
    pub(crate) operation: &'static str,
    pub(crate) queue: QueueName,
    pub(crate) request: Arc<Value>,
    pub(crate) attachments: Vec<Option<Bytes>>,
}

/// The body of a reply, and its attachments.
type Reply = (Value, Vec<Bytes>);

impl SharedCall {
    pub(crate) async fn send(self, store: &PostgresStore) -> Result<Reply> {
        let bytes: usize = self.attachments.iter().flatten().map(Bytes::len).sum();
        // Further queues must be locked in their order, which two calls may not agree on.
        let is_in_one_queue = self.request["other_queues"][0].is_null();
        let is_small = self.attachments.len() <= MAX_ATTACHMENTS && bytes <= MAX_BYTES;
        let permit = store.batchers.alone.try_acquire();
        if permit.is_err() && is_in_one_queue && is_small {
            let batcher = if self.locks() { &store.batchers.with_lock } else { &store.batchers.without_lock };
            if let Some(Some(reply)) = batcher.call(store, self.queue.clone(), self.clone()).await?.pop() {
                return Ok(reply);
            }
        }
        let (body, attachments) = self.alone(store).send_for_attachments().await?;
        Ok((body, attachments.rest()))
    }

    fn locks(&self) -> bool {
        self.request["locks"] != false
    }

    fn alone(&self, store: &PostgresStore) -> Call {
        let call = store.call(self.operation, Value::clone(&self.request)).in_queue(&self.queue);
        call.attach(self.attachments.iter().map(Option::as_ref))
    }

    fn as_item(&self) -> Value {
        object! { "operation": self.operation, "request": *self.request, "attachments": self.attachments.len() }
    }
}

impl Batchable for SharedCall {
    const OPERATION: &str = "shared call";
    type Store = PostgresStore;
    /// `None` if the call must be sent alone.
    type Reply = Option<Reply>;

    /// Does not repeat a statement that must wait for requests, because they may concern only one of the tasks.
    async fn send(store: &PostgresStore, calls: Vec<Self>) -> Result<Vec<Option<Reply>>> {
        let first = match &calls[..] {
            [] => return Ok(Vec::new()),
            [only] => {
                let reply = only.alone(store).send_within(Duration::ZERO).await?;
                return Ok(vec![reply.map(|(body, attachments)| (body, attachments.rest()))]);
            }
            [first, ..] => first,
        };
        let request = object! { "locks": first.locks(), "items": Value::from_iter(calls.iter().map(Self::as_item)) };
        let attachments = calls.iter().flat_map(|call| &call.attachments).map(Option::as_ref);
        let batch = store.call("batch", request).labelled(first.operation).in_queue(&first.queue).attach(attachments);
        match batch.send_within::<Vec<Option<Value>>>(Duration::ZERO).await {
            Ok(Some((bodies, _))) => Ok(bodies.into_iter().map(|body| Some((body?, Vec::new()))).collect()),
            Err(error) if !error.is_call_specific() => Err(error),
            // One task must neither delay nor fail the others.
            Ok(None) | Err(_) => Ok(vec![None; calls.len()]),
        }
    }
}
