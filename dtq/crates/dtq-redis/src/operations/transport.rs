//! Sends the operations that Redis shares with Postgres, and keeps the index of queues and the transfers of a cluster
//! up to date.

use async_trait::async_trait;
use dtq_core::internal::lock;
use dtq_core::store::remote::senders::repeat_once;
use dtq_core::store::remote::{Reply, Request, Transport};
use dtq_core::store::{DEFAULT_RETENTION_SIZE, Result};
use dtq_core::types::{Lease, NewTask, QueueName};
use serde_json::{Value, json};

use super::{enqueue, probe};
use crate::lease_token::Token;
use crate::{RedisStore, protocol, task_format};

#[async_trait]
impl Transport for RedisStore {
    async fn send(&self, request: Request) -> Result<Reply> {
        let Some(queue) = &request.queue else { return self.call(&request).await };
        // A new queue is indexed first, so that it is listed if the call is applied.
        if request.creates_queue {
            enqueue::index_queue(self, queue).await?;
        }
        let reply = if request.is_replicated {
            repeat_once(|| protocol::send(&self.replicated, &self.keys, &request)).await?
        } else {
            self.call(&request).await?
        };
        match request.operation {
            "declare" => index_after_declaration(self, queue, &reply).await,
            "heartbeat" => {
                for peer in reply.fields().texts("peers").filter_map(|peer| QueueName::new(peer).ok()) {
                    self.exchanges.start(queue, &peer);
                }
            }
            _ => {}
        }
        Ok(reply)
    }

    fn encode_lease(&self, lease: &Lease) -> Option<Value> {
        Some(Token::of(lease)?.to_json())
    }

    fn encode_run(&self, task: &NewTask) -> Value {
        json!({ "priority": task.priority.level(), "name": task.task, "options": task_format::options(task) })
    }

    fn fingerprint(&self, _: &[u8], hash: u64) -> Value {
        json!({ "payload_hash": task_format::hash_text(hash) })
    }

    /// Returns 10% of the memory limit of the queue's server, or 1% if more than 80% is in use.
    async fn default_retention_size(&self, queue: &QueueName) -> Result<u64> {
        let answer = self.router.run_at("prune", &self.keys.root(queue), redis::cmd("INFO").arg("memory")).await;
        let (used, limit) = probe::memory(&probe::info_text(answer)?);
        if limit == 0 {
            return Ok(DEFAULT_RETENTION_SIZE);
        }
        // Unfinished tasks and the records of other queues need the rest.
        let is_nearly_full = used > limit / 5 * 4;
        Ok(if is_nearly_full { limit / 100 } else { limit / 10 })
    }
}

/// Adds a queue with schedules to the index of all queues.
async fn index_after_declaration(store: &RedisStore, queue: &QueueName, reply: &Reply) {
    // If the server lacked a schedule, it may have lost all its data, including the index.
    if reply.fields().flag("has_created_schedule") {
        lock(&store.indexed_queues).remove(queue);
    }
    let has_schedules = reply.fields().list("outcomes").next().is_some();
    if has_schedules && let Err(error) = enqueue::index_queue_once(store, queue).await {
        tracing::debug!(%queue, %error, "queue could not be listed; the next declaration tries again");
    }
}
