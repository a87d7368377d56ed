//! Runs the subscribers of a worker. Each subscriber has its own read loop. Handlers of messages and tasks
//! share the worker's slots.

mod acknowledge;
mod delivery;
mod ending;
mod heartbeat;
mod in_progress;
mod ordering;
mod read;
mod subscription;
mod suspects;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::boxed;
use dtq_core::internal::simulation::in_process;
use dtq_core::store::StoreError;
use dtq_core::store::messages::Broker;
use dtq_core::types::{SubscriberDef, WorkerId};
use tokio::sync::oneshot;

use self::read::Reader;
use self::subscription::Subscription;
use crate::client::Client;
use crate::context::shared_state::States;
use crate::environment::connect;
use crate::environment::worker_config::WorkerConfig;
use crate::subscriber::SubscriberError;
pub(crate) use crate::subscriber::Subscribers;
use crate::worker::errors::WorkerError;
use crate::worker::health::readiness::LoopMonitor;
use crate::worker::health::subscriber_stats::SubscriberStats;
use crate::worker::health::supervise::supervise;
use crate::worker::state::WorkerState;

/// The upper limit for a blocking read. It delays a shutdown, and the delivery of delayed copies.
const MAX_BLOCK: Duration = Duration::from_secs(1);

/// The checked subscribers of a worker that has not started yet.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    subscribers: Subscribers,
    /// The server that they read from; `None` if there are no subscribers.
    broker: Option<Arc<dyn Broker>>,
}

impl Subscriptions {
    /// Checks the options and the state of the subscribers, and finds their server.
    pub(crate) fn new(
        subscribers: Subscribers,
        states: &States,
        client: &Client,
        config: &WorkerConfig,
    ) -> Result<Self, WorkerError> {
        subscribers.check(states)?;
        let broker = subscribers.iter().next().map(|first| broker(&first.def, client, config)).transpose()?;
        Ok(Self { subscribers, broker })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.subscribers.is_empty()
    }

    /// Returns an error if the server cannot be used. If it is only unreachable, the read loops log that and retry.
    pub(crate) async fn probe(&self) -> Result<(), StoreError> {
        let Some(broker) = &self.broker else { return Ok(()) };
        match broker.probe().await {
            Err(error) if !error.is_transient() => Err(error),
            _ => Ok(()),
        }
    }

    /// Starts the read loop of each subscriber, and the heartbeat thread.
    pub(crate) fn launch(&self, worker: &Arc<WorkerState>, monitor: &LoopMonitor) -> std::io::Result<Running> {
        let Some(broker) = &self.broker else { return Ok(Running::default()) };

        // Outages of another server are logged separately.
        let same_server = worker.config.subscribe_url.is_none();
        let shared_outage = if same_server { worker.shared_outage.clone() } else { Arc::default() };
        let mut subscriptions = Vec::new();
        for (n, registration) in self.subscribers.iter().enumerate() {
            // Subscribers of the same group need different consumer names, so that they do not share pending
            // messages.
            let consumer = broker.open(&registration.def, &WorkerId::named(format!("{}.{n}", worker.id)));
            let subscription =
                Arc::new(Subscription::new(*registration, consumer, worker.clone(), shared_outage.clone()));
            log_start(&subscription, broker.address());
            let reader = Reader::new(subscription.clone(), monitor);
            let reader_stopped = subscription.reader_stopped.clone();
            worker.tracker.spawn(in_process(boxed(async move {
                supervise("read messages", || reader.run()).await;
                reader_stopped.cancel();
            })));
            subscriptions.push(subscription);
        }
        let heartbeat_ended = heartbeat::start(worker.clone(), subscriptions.clone())?;
        Ok(Running { subscriptions, heartbeat_ended: Some(heartbeat_ended) })
    }
}

/// Returns the server that subscribers read from. The error names the subscriber `def`.
fn broker(def: &SubscriberDef, client: &Client, config: &WorkerConfig) -> Result<Arc<dyn Broker>, WorkerError> {
    if let Some(url) = &config.subscribe_url {
        return Ok(connect::broker(&url.0)?);
    }
    let missing = || SubscriberError::NoServer {
        subscriber: def.name,
        form: format!("{} {:?}", def.form, def.source),
        store: client.store().location().address.clone(),
    };
    Ok(client.store().broker().ok_or_else(missing)?)
}

/// The running subscribers of a worker.
#[derive(Debug, Default)]
pub(crate) struct Running {
    subscriptions: Vec<Arc<Subscription>>,
    heartbeat_ended: Option<oneshot::Receiver<()>>,
}

impl Running {
    /// Waits until the heartbeat thread has removed all consumers.
    pub(crate) async fn deregistered(&mut self) {
        if let Some(ended) = &mut self.heartbeat_ended {
            // An error also means that the thread has ended.
            let _ = ended.await;
        }
    }

    /// Returns the counters of each subscriber, which keep changing.
    pub(crate) fn counters(&self) -> Vec<Arc<Mutex<SubscriberStats>>> {
        self.subscriptions.iter().map(|subscription| subscription.stats.clone()).collect()
    }
}

/// Logs the start of a subscriber, and how it can lose messages.
fn log_start(subscription: &Subscription, server: &str) {
    let SubscriberDef { name, form, source, .. } = *subscription.def();
    let destination = subscription.def().dead_letter_destination();
    let dead_letter = destination.as_deref().unwrap_or("none: failed messages are dropped");
    tracing::info!(subscriber = name, %form, source, server, dead_letter, "subscribed");
    if !form.acknowledges() {
        tracing::info!(subscriber = name, source, "the server removes messages when they are read: a crash loses them");
    } else if subscription.def().retries_in_process() {
        tracing::warn!(subscriber = name, source, "delayed retries wait in this process: a crash loses them");
    }
}
