//! Sends the writes of workflows. Small ones that are made at the same time share a call, see `advance_all`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dtq_core::store::Result;
use dtq_core::store::batching::Batchable;
use dtq_core::types::QueueName;
use serde_json::Value;

use crate::PostgresStore;
use crate::call::Call;
use crate::json::object;

/// The most attachments and bytes of a write that shares a call. They keep a whole batch short.
const MAX_ATTACHMENTS: usize = 16;
const MAX_BYTES: usize = 32 << 10;

/// The arguments of the SQL function `advance`.
#[derive(Clone)]
pub(crate) struct Write {
    pub(super) queue: QueueName,
    pub(super) request: Arc<Value>,
    pub(super) attachments: Vec<Option<Bytes>>,
}

impl Write {
    /// Returns false if the store has refused it.
    pub(super) async fn apply(self, store: &PostgresStore) -> Result<bool> {
        let bytes: usize = self.attachments.iter().flatten().map(Bytes::len).sum();
        // Further queues must be locked in their order, which two writes may not agree on.
        let is_in_one_queue = self.request["other_queues"][0].is_null();
        if is_in_one_queue && self.attachments.len() <= MAX_ATTACHMENTS && bytes <= MAX_BYTES {
            let batcher = if self.locks() { &store.writes_with_lock } else { &store.writes_without_lock };
            if let [Some(is_applied)] = batcher.call(store, self.queue.clone(), self.clone()).await?[..] {
                return Ok(is_applied);
            }
        }
        self.call(store).send().await
    }

    fn locks(&self) -> bool {
        self.request["locks"] == true
    }

    fn call(&self, store: &PostgresStore) -> Call {
        let call = store.call("advance", Value::clone(&self.request)).in_queue(&self.queue);
        call.attach(self.attachments.iter().map(Option::as_ref))
    }
}

impl Batchable for Write {
    const OPERATION: &str = "advance";
    type Store = PostgresStore;
    /// `None` if the write must be sent alone.
    type Reply = Option<bool>;

    /// Does not repeat a call that must wait for requests, because they may concern only one of the workflows.
    async fn send(store: &PostgresStore, writes: Vec<Self>) -> Result<Vec<Option<bool>>> {
        let first = match &writes[..] {
            [] => return Ok(Vec::new()),
            [only] => return Ok(vec![only.call(store).send_within(Duration::ZERO).await?.map(|(reply, _)| reply)]),
            [first, ..] => first,
        };
        let request = object! {
            "locks": first.locks(),
            "batch": Vec::from_iter(writes.iter().map(|write| &*write.request)),
            "attachment_counts": Vec::from_iter(writes.iter().map(|write| write.attachments.len())),
        };
        let attachments = writes.iter().flat_map(|write| &write.attachments).map(Option::as_ref);
        let call = store.call("advance", request).in_queue(&first.queue).attach(attachments);
        match call.send_within(Duration::ZERO).await {
            Ok(Some((replies, _))) => Ok(replies),
            Err(error) if !error.is_call_specific() => Err(error),
            // One workflow must neither delay nor fail the others.
            Ok(None) | Err(_) => Ok(vec![None; writes.len()]),
        }
    }
}
