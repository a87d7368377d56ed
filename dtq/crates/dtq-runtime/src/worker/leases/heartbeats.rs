//! Sends heartbeats. They keep the worker in the store's list of live workers. They also measure the worker's contact
//! with the store (`health/contact.rs`), and tell it when to declare its manifest (`state/manifest.rs`).

use std::slice;

use dtq_core::internal::join_boxed;
use dtq_core::store::{Heartbeat, HeartbeatScope, Member, Result, Store};
use dtq_core::types::QueueName;
use futures_util::future::{OptionFuture, join};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::worker::state::WorkerState;
use crate::worker::state::manifest::Part;

/// Sends heartbeats until the worker leaves, and then deregisters it.
pub(super) async fn run(worker: &WorkerState, store: &dyn Store) {
    let queues = worker.config.queue_names();
    let run = |scope| Sender { worker, store, scope, manifest_needed: Notify::new() }.run();
    if store.location().is_cluster {
        join_boxed(queues.iter().map(Scope::Queue).chain([Scope::Registry]).map(run).collect::<Vec<_>>()).await;
    } else {
        run(Scope::Store(&queues)).await;
    }

    // If this fails, the heartbeat and the manifest expire by themselves.
    let leave = async {
        store.deregister(worker.id.as_str()).await?;
        worker.manifest.withdraw_if_last(store).await
    };
    if let Ok(Err(error)) = timeout(worker.config.heartbeat_interval(), leave).await {
        tracing::debug!(%error, "worker could not be deregistered; its heartbeat will expire");
    }
}

/// A part of the store that fails as a whole.
#[derive(Clone, Copy)]
enum Scope<'a> {
    /// The whole store, with the worker's queues.
    Store(&'a [QueueName]),
    /// One queue of a cluster.
    Queue(&'a QueueName),
    /// The node of a cluster that has the list of workers and the definitions.
    Registry,
}

impl<'a> Scope<'a> {
    fn queues(self) -> &'a [QueueName] {
        match self {
            Self::Store(queues) => queues,
            Self::Queue(queue) => slice::from_ref(queue),
            Self::Registry => &[],
        }
    }
}

/// Sends the heartbeats and declarations of one scope.
struct Sender<'a> {
    worker: &'a WorkerState,
    store: &'a dyn Store,
    scope: Scope<'a>,
    manifest_needed: Notify,
}

impl Sender<'_> {
    async fn run(self) {
        join(self.keep_contact(), self.worker.leaving.run_until_cancelled(self.keep_declaring())).await;
    }

    /// Repeats the heartbeat. The last one is never abandoned, because it could arrive after the deregistration.
    async fn keep_contact(&self) {
        let mut outage = self.worker.outage("send a heartbeat");
        let mut has_failed = false;
        loop {
            let sent = self.send(has_failed).await;
            has_failed = sent.is_err();
            let pause = match sent {
                Ok(()) => {
                    outage.record_success();
                    self.worker.config.heartbeat_interval()
                }
                Err(error) => outage.record_failure(&error),
            };
            let Some(()) = self.worker.leaving.run_until_cancelled(sleep(pause)).await else { return };
        }
    }

    /// Sends one heartbeat, and records its reply as contact with the queues.
    async fn send(&self, follows_failure: bool) -> Result<()> {
        let worker = self.worker;
        let scope = match self.scope {
            Scope::Queue(queue) => HeartbeatScope::Queue(queue.clone()),
            Scope::Store(_) | Scope::Registry => {
                HeartbeatScope::Registry(Box::new(Member::Worker(worker.info())), worker.config.heartbeat_timeout())
            }
        };
        let _pending = worker.liveness.call("send a heartbeat");
        let reply = self.store.heartbeat(Heartbeat { scope, manifest: Some(worker.manifest.hash.clone()) }).await?;

        for queue in self.scope.queues() {
            let is_new_contact = worker.contact.heartbeat_at(queue, reply.now);
            worker.giving_way.record_heartbeat(queue, follows_failure);
            // The store may be reachable only for a moment: renew the leases now.
            if is_new_contact || follows_failure {
                worker.leases.renew_at_once(|lease| lease.task_id.queue() == queue);
            }
        }
        // Firing this token lets the claim loops start.
        worker.can_renew.cancel();
        if reply.needs_manifest || !self.parts().all(Part::is_declared) {
            self.manifest_needed.notify_one();
        }
        Ok(())
    }

    /// Returns the parts of the manifest that this scope keeps declared.
    fn parts(&self) -> impl Iterator<Item = &Part> {
        let manifest = &self.worker.manifest;
        let of_queues = self.scope.queues().iter().filter_map(|queue| manifest.queues.get(queue));
        let strays = self.scope.queues().iter().filter_map(|queue| manifest.strays.get(queue));
        let definitions = match self.scope {
            Scope::Store(_) | Scope::Registry => Some(&manifest.definitions),
            Scope::Queue(_) => None,
        };
        of_queues.chain(strays.filter(|part| part.is_declared())).chain(definitions)
    }

    /// Declares the manifest whenever it is needed. This is a separate loop, so that many queues cannot delay a
    /// heartbeat.
    async fn keep_declaring(&self) {
        let mut outage = self.worker.outage("declare tasks");
        let mut failed = Vec::new();
        // The pause before the failed parts are declared again.
        let mut retry = None;
        loop {
            let parts: Vec<_> = tokio::select! {
                biased;
                () = self.manifest_needed.notified() => self.parts().filter(|part| part.is_worth_declaring()).collect(),
                Some(()) = OptionFuture::from(retry.take().map(sleep)) => failed,
            };
            failed = Vec::new();
            let results = join_boxed(parts.iter().map(|part| part.declare(self.store))).await;
            for (part, result) in parts.into_iter().zip(results) {
                if let Err(error) = result {
                    if retry.is_none() {
                        retry = Some(outage.record_failure(&error));
                    }
                    failed.push(part);
                }
            }
            if failed.is_empty() {
                outage.record_success();
            }
        }
    }
}
