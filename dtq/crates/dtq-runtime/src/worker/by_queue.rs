//! Runs one loop for each queue. On a cluster, a loop that waits for its queue's node then delays no other queue.

use dtq_core::internal::boxed;
use dtq_core::store::BATCH;
use dtq_core::types::QueueName;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hashlink::LinkedHashMap;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// Passes each item to the loop of its queue, which `run` starts. Returns when the items and all loops have ended.
pub(crate) async fn by_queue<T, F: Future<Output = ()> + Send>(
    items: &mut UnboundedReceiver<T>,
    queue_of: fn(&T) -> &QueueName,
    run: impl Fn(UnboundedReceiver<T>) -> F,
) {
    // The loops end in the order in which the senders are dropped, which must be the same in each simulation.
    let mut senders = LinkedHashMap::new();
    let mut loops = FuturesUnordered::new();
    let mut received = Vec::new();

    loop {
        tokio::select! {
            biased;
            count = items.recv_many(&mut received, BATCH) => if count == 0 { break },
            Some(()) = loops.next() => {}
        }
        for item in received.drain(..) {
            let sender = senders.entry(queue_of(&item).clone()).or_insert_with(|| {
                let (sender, receiver) = unbounded_channel();
                loops.push(boxed(run(receiver)));
                sender
            });
            // A loop ends only after its sender.
            let _ = sender.send(item);
        }
    }

    drop(senders);
    while loops.next().await.is_some() {}
}
