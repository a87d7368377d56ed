//! Carries messages between a workflow and its steps if they are in different queues of a cluster.
//!
//! On a cluster, a Lua call can use the keys of only one queue. So it stores a message for the other queue instead,
//! such as "enqueue this step" or "this step has ended". The message is a *transfer*, and the other queue is the
//! *peer*.
//!
//! An *exchange* delivers the transfers of two queues in both directions: it calls them alternately, and passes each
//! one the reply of the other. Several processes may do that at once, because a queue applies each transfer once and in
//! order. See `lua/transfers.lua`.
//!
//! An exchange runs in the background, so that the outage of one queue does not delay calls to the other. It starts
//! after a workflow has called steps, and after a step was settled. The heartbeats of both queues start one, too. That
//! covers steps that end without a settlement, processes that died, and failovers.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use dtq_core::internal::{boxed, join_boxed, lock};
use dtq_core::store::Result;
use dtq_core::store::remote::{Fields, Reply, Request};
use dtq_core::types::QueueName;
use serde_json::{Value, json};

use crate::connection::router::Router;
use crate::key_names::Keys;
use crate::protocol;

/// The maximum number of calls that pass on a batch in one exchange. If transfers are left, another exchange follows.
const MAX_CALLS: usize = 16;
/// How long a workflow waits for the cancellation of its steps to reach their queues.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How an exchange ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExchangeEnd {
    /// Neither queue has transfers for the other.
    Drained,
    /// The exchange has made [`MAX_CALLS`], and transfers may be left.
    CallLimit,
    /// A queue refused transfers, because they were not the next ones that it expected. Either another process was
    /// faster and delivers the rest, or there was a failover and the next heartbeat starts over.
    Refused,
}

/// Runs the exchanges of one `RedisStore`, with at most one background task for each pair of queues.
#[derive(Debug)]
pub(crate) struct Exchanges {
    router: Arc<Router>,
    keys: Keys,
    /// The sorted pairs of queues that have a background task, each with a flag that requests another exchange from it.
    ///
    /// The task owns the flag. If the task is dropped with its runtime, the weak reference dies, and the next request
    /// starts a new task. The flag changes only while this mutex is locked, so no request is lost to a task that is
    /// about to end.
    running: Mutex<HashMap<[QueueName; 2], Weak<AtomicBool>>>,
}

impl Exchanges {
    pub(crate) fn new(router: Arc<Router>, keys: Keys) -> Arc<Self> {
        Arc::new(Self { router, keys, running: Mutex::default() })
    }

    /// Starts an exchange between two queues in the background. If one is running, another follows it, because the
    /// running one may have missed the caller's transfers.
    pub(crate) fn start(self: &Arc<Self>, queue: &QueueName, peer: &QueueName) {
        let pair = [queue.min(peer).clone(), queue.max(peer).clone()];
        let requested = {
            let mut running = lock(&self.running);
            if let Some(requested) = running.get(&pair).and_then(Weak::upgrade) {
                requested.store(true, Relaxed);
                return;
            }
            let requested = Arc::new(AtomicBool::new(true));
            running.insert(pair.clone(), Arc::downgrade(&requested));
            requested
        };
        let exchanges = self.clone();
        self.router.runtime().spawn(boxed(async move {
            while exchanges.take_request(&pair, &requested) {
                exchanges.drain(&pair[0], &pair[1]).await;
            }
        }));
    }

    /// Exchanges the transfers for some peers, and waits for that up to [`FLUSH_TIMEOUT`]. The rest follows in the
    /// background, so that a peer that is down does not stop the caller.
    pub(crate) async fn flush(self: &Arc<Self>, queue: &QueueName, peers: &BTreeSet<QueueName>) {
        let exchanges = join_boxed(peers.iter().map(|peer| self.drain(queue, peer)));
        if tokio::time::timeout(FLUSH_TIMEOUT, exchanges).await.is_err() {
            for peer in peers {
                self.start(queue, peer);
            }
        }
    }

    /// Exchanges until no transfer is left for this process. After an error, a later heartbeat continues.
    async fn drain(&self, queue: &QueueName, peer: &QueueName) {
        loop {
            match self.exchange(queue, peer).await {
                Ok(ExchangeEnd::CallLimit) => {}
                Ok(ExchangeEnd::Drained | ExchangeEnd::Refused) => return,
                Err(error) => {
                    if error.is_transient() {
                        tracing::debug!(%queue, %peer, %error, "workflow steps are waiting for an unavailable queue");
                    } else {
                        tracing::error!(%queue, %peer, %error, "workflow steps could not be transferred");
                    }
                    return;
                }
            }
        }
    }

    /// Returns true if an exchange was requested since the last call. Otherwise removes the pair from `running`, and
    /// its background task must end.
    fn take_request(&self, pair: &[QueueName; 2], requested: &AtomicBool) -> bool {
        let mut running = lock(&self.running);
        let is_requested = requested.swap(false, Relaxed);
        if !is_requested {
            running.remove(pair);
        }
        is_requested
    }

    /// Calls the two queues alternately. Each replies with a *batch*: its transfers for the other queue, and the id of
    /// the last transfer that it has applied from there. If a workflow in `queue` has called one step, the calls are:
    ///
    /// 1. `peer` reports the last transfer that it has applied.
    /// 2. `queue` returns the transfer after that one: `enqueue`.
    /// 3. `peer` enqueues the step, and returns the transfer `enqueued`.
    /// 4. `queue` applies that, and returns no transfers.
    /// 5. `peer` returns no transfers either.
    async fn exchange(&self, queue: &QueueName, peer: &QueueName) -> Result<ExchangeEnd> {
        let mut reply = self.call(peer, queue, None).await?;
        let mut receiver = queue;
        let mut sender = peer;
        let mut previous_was_empty = false;
        for _ in 0..MAX_CALLS {
            reply = self.call(receiver, sender, reply.fields().object("batch")).await?;
            let Some(batch) = reply.fields().object("batch") else { return Ok(ExchangeEnd::Refused) };
            let is_empty = batch.list("transfers").next().is_none();
            if is_empty && previous_was_empty {
                return Ok(ExchangeEnd::Drained);
            }
            previous_was_empty = is_empty;
            std::mem::swap(&mut receiver, &mut sender);
        }
        Ok(ExchangeEnd::CallLimit)
    }

    /// Applies a batch from `peer` to `queue`, see `lua/operations/exchange.lua`.
    async fn call(&self, queue: &QueueName, peer: &QueueName, batch: Option<Fields<'_>>) -> Result<Reply> {
        let mut request = Request::in_queue("exchange", queue);
        let batch = batch.map(|batch| attach_batch(&mut request, batch));
        let request = request.with(json!({ "peer": peer, "batch": batch }));
        let reply = protocol::send(&self.router, &self.keys, &request).await?;
        for error in reply.fields().texts("errors") {
            tracing::error!(%queue, %peer, error, "workflow transfer failed; later transfers continue");
        }
        Ok(reply)
    }
}

/// Copies a batch from the reply of one queue to the request for the other.
fn attach_batch(request: &mut Request, batch: Fields<'_>) -> Value {
    let transfers = batch.list("transfers").map(|transfer| {
        json!({ "id": transfer.text("id"), "text": transfer.attachment("text").map(|text| request.attach(text)) })
    });
    json!({
        "applied": batch.text("applied"), "read_after": batch.text("read_after"),
        "transfers": Value::from_iter(transfers),
    })
}
