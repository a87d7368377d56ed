//! Moves the transfers of workflows between the queues of a cluster. `lua/transfers.lua` describes them.
//!
//! An exchange runs in the background, so that the outage of one queue does not delay calls to the other. It starts after
//! a workflow has called steps, and after a step was settled. The heartbeats of both queues start one, too. That covers
//! all other ends of a step, processes that died, and failovers.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use dtq_core::internal::{boxed, join_boxed, lock};
use dtq_core::store::Result;
use dtq_core::types::QueueName;
use serde_json::{Value, json};

use crate::connection::router::Router;
use crate::key_names::Keys;
use crate::library::LIBRARY;
use crate::protocol::{Fields, Reply, Request};

/// The calls of one exchange. Without a limit, an exchange between busy queues would never end.
const MAX_CALLS: usize = 16;
/// How long a workflow waits for the cancellation of its steps to reach their queues.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The transfers that are left after an exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Remaining {
    Nothing,
    More,
    /// Another process exchanges at the same time, and continues alone. After a failover, a heartbeat does.
    ToOthers,
}

/// The exchanges of one handle.
#[derive(Debug)]
pub(crate) struct Exchanges {
    router: Arc<Router>,
    keys: Keys,
    /// The pairs of queues with an exchange in the background. The value is true if another one must follow.
    /// The background task owns it, so that the pair is idle once the runtime of that task has ended.
    running: Mutex<HashMap<[QueueName; 2], Weak<AtomicBool>>>,
}

impl Exchanges {
    pub(crate) fn new(router: Arc<Router>, keys: Keys) -> Arc<Self> {
        Arc::new(Self { router, keys, running: Mutex::default() })
    }

    /// Starts an exchange between two queues, or repeats the one that is running.
    pub(crate) fn start(self: &Arc<Self>, queue: &QueueName, peer: &QueueName) {
        let pair = [queue.min(peer).clone(), queue.max(peer).clone()];
        let requested = {
            let mut running = lock(&self.running);
            if let Some(requested) = running.get(&pair).and_then(Weak::upgrade) {
                return requested.store(true, Relaxed);
            }
            let requested = Arc::new(AtomicBool::new(true));
            running.insert(pair.clone(), Arc::downgrade(&requested));
            requested
        };
        let exchanges = self.clone();
        self.router.runtime().spawn(boxed(async move {
            while exchanges.take_request(&pair, &requested) {
                exchanges.finish(&pair[0], &pair[1]).await;
            }
        }));
    }

    /// Exchanges the transfers for some peers, and waits for that up to [`FLUSH_TIMEOUT`]. The rest follows in the background,
    /// so that a peer that is down does not stop the caller.
    pub(crate) async fn flush(self: &Arc<Self>, queue: &QueueName, peers: &BTreeSet<QueueName>) {
        let exchanges = join_boxed(peers.iter().map(|peer| self.finish(queue, peer)));
        if tokio::time::timeout(FLUSH_TIMEOUT, exchanges).await.is_err() {
            peers.iter().for_each(|peer| self.start(queue, peer));
        }
    }

    /// Exchanges until no transfer is left for this process. After an error, a later heartbeat continues.
    async fn finish(&self, queue: &QueueName, peer: &QueueName) {
        let error = loop {
            match self.run(queue, peer).await {
                Ok(Remaining::More) => {}
                Ok(Remaining::Nothing | Remaining::ToOthers) => return,
                Err(error) => break error,
            }
        };
        if error.is_transient() {
            tracing::debug!(%queue, %peer, %error, "workflow steps are waiting for an unavailable queue");
        } else {
            tracing::error!(%queue, %peer, %error, "workflow steps could not be transferred");
        }
    }

    /// Returns true if an exchange was requested since the last call. Otherwise the pair counts as idle.
    fn take_request(&self, pair: &[QueueName; 2], requested: &AtomicBool) -> bool {
        let mut running = lock(&self.running);
        let is_requested = requested.swap(false, Relaxed);
        if !is_requested {
            running.remove(pair);
        }
        is_requested
    }

    /// Calls the two queues in turn, each with the reply of the other. For one new step, the replies are:
    ///
    /// 1. peer: the last transfer that it has applied
    /// 2. queue: the transfer `enqueue`
    /// 3. peer: the transfer `enqueued`
    /// 4. queue, then peer: no transfers
    async fn run(&self, queue: &QueueName, peer: &QueueName) -> Result<Remaining> {
        let mut reply = self.call(peer, queue, None).await?;
        let mut other_is_empty = false;
        for (to, from) in [(queue, peer), (peer, queue)].into_iter().cycle().take(MAX_CALLS) {
            reply = self.call(to, from, reply.fields().object("batch")).await?;
            // Without a batch, the call refused the transfers: see `lua/operations/exchange.lua`.
            let Some(batch) = reply.fields().object("batch") else { return Ok(Remaining::ToOthers) };
            let is_empty = batch.list("transfers").is_empty();
            if is_empty && other_is_empty {
                return Ok(Remaining::Nothing);
            }
            other_is_empty = is_empty;
        }
        Ok(Remaining::More)
    }

    async fn call(&self, queue: &QueueName, peer: &QueueName, batch: Option<Fields<'_>>) -> Result<Reply<'_>> {
        let mut request = Request::new(&LIBRARY.exchange, self.keys.root(queue));
        let batch = batch.map(|batch| attach_batch(&mut request, batch));
        let reply = request.with(json!({ "peer": peer, "batch": batch })).send(&self.router).await?;
        for error in reply.fields().texts("errors") {
            tracing::error!(%queue, %peer, error, "workflow transfer failed; later transfers continue");
        }
        Ok(reply)
    }
}

/// Copies a batch from the reply of one queue to the request for the other.
fn attach_batch(request: &mut Request, batch: Fields<'_>) -> Value {
    let transfers = batch.objects("transfers").map(|transfer| {
        json!({ "id": transfer.text("id"), "text": transfer.attachment("text").map(|text| request.attach(text)) })
    });
    json!({ "applied": batch.text("applied"), "read_after": batch.text("read_after"), "transfers": Value::from_iter(transfers) })
}
