//! Runs the subscribers of a worker. Each subscriber has its own read loop. Handlers of messages and tasks
//! share the worker's slots.

mod acknowledge;
mod delivery;
mod ending;
mod heartbeat;
mod in_progress;
mod ordering;
mod read;
mod stats;
mod subscribed;
mod suspects;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use self::read::Reader;
pub use self::stats::SubscriberStats;
use self::subscribed::Subscribed;
use crate::client::Client;
use crate::internal::lock;
use crate::store::connect;
use crate::store::messages::Broker;
use crate::subscriber::{SubscriberError, Subscribers};
use crate::types::{SubscriberDef, SubscriptionForm, WorkerId};
use crate::worker::config::WorkerConfig;
use crate::worker::errors::WorkerError;
use crate::worker::health::readiness::LoopMonitor;
use crate::worker::health::supervise::supervise;
use crate::worker::state::WorkerState;

/// The upper limit for a blocking read. It delays a shutdown, and the delivery of delayed copies.
const LONGEST_BLOCK: Duration = Duration::from_secs(1);

/// The running subscribers of a worker.
#[derive(Debug, Default)]
pub(crate) struct Running {
    subscribed: Vec<Arc<Subscribed>>,
    heartbeat_ended: Option<oneshot::Receiver<()>>,
}

impl Running {
    /// Starts the read loop of each subscriber, and the heartbeat thread.
    pub(crate) fn launch(
        subscribers: &Subscribers,
        broker: Option<&Arc<dyn Broker>>,
        worker: &Arc<WorkerState>,
        monitor: &LoopMonitor,
    ) -> std::io::Result<Self> {
        let Some(broker) = broker.filter(|_| !subscribers.is_empty()) else { return Ok(Self::default()) };
        // Outages of another server are logged separately.
        let same_server = worker.config.subscribe_url.is_none();
        let shared_outage = if same_server { worker.shared_outage.clone() } else { Arc::default() };
        let mut subscribed = Vec::new();
        for (n, one) in subscribers.iter().enumerate() {
            // Subscribers of the same group need different consumer names, so that they do not share pending
            // messages.
            let inbox = broker.open(&one.def, &WorkerId::named(format!("{}.{n}", worker.id)));
            let one = Arc::new(Subscribed::new(*one, inbox, worker.clone(), shared_outage.clone()));
            log_start(&one, broker.address());
            let reader = Reader::new(one.clone(), monitor.for_another_loop());
            let over = one.reading_over.clone();
            worker.tracker.spawn(async move {
                supervise("read messages", || reader.run()).await;
                over.cancel();
            });
            subscribed.push(one);
        }
        let heartbeat_ended = heartbeat::start(worker.clone(), subscribed.clone())?;
        Ok(Self { subscribed, heartbeat_ended: Some(heartbeat_ended) })
    }

    /// Waits until the heartbeat thread has removed all consumers.
    pub(crate) async fn left(&mut self) {
        if let Some(ended) = &mut self.heartbeat_ended {
            // An error also means that the thread has ended.
            let _ = ended.await;
        }
    }

    /// Returns the counters of each subscriber, which keep changing.
    #[cfg(feature = "web")]
    pub(crate) fn counters(&self) -> Vec<Arc<std::sync::Mutex<SubscriberStats>>> {
        self.subscribed.iter().map(|one| one.stats.clone()).collect()
    }

    pub(crate) fn stats(&self) -> Vec<SubscriberStats> {
        self.subscribed.iter().map(|one| *lock(&one.stats)).collect()
    }
}

/// Returns the server that the subscribers read from, or `None` if there are no subscribers.
pub(crate) fn broker(
    client: &Client,
    subscribers: &Subscribers,
    config: &WorkerConfig,
) -> Result<Option<Arc<dyn Broker>>, WorkerError> {
    let Some(first) = subscribers.iter().next() else { return Ok(None) };
    if let Some(url) = &config.subscribe_url {
        return Ok(Some(connect::broker(&url.0)?));
    }
    let missing = || SubscriberError::NoServer {
        subscriber: first.def.name,
        form: format!("{} {:?}", first.def.form, first.def.source),
        store: client.store().address().to_owned(),
    };
    Ok(Some(client.store().broker().ok_or_else(missing)?))
}

/// Logs the start of a subscriber, and how it can lose messages.
fn log_start(one: &Subscribed, server: &str) {
    let SubscriberDef { name, form, source, dead_letter, min_idle, .. } = *one.def();
    let dead_letter = dead_letter.unwrap_or("none: failed messages are dropped");
    tracing::info!(subscriber = name, %form, source, server, dead_letter, "subscribed");
    if form == SubscriptionForm::Stream && min_idle.is_none() {
        tracing::warn!(subscriber = name, source, "pending entries of a dead worker are not reclaimed: set min_idle");
    }
    if !form.acknowledges() {
        tracing::info!(subscriber = name, source, "the server removes messages when they are read: a crash loses them");
    } else if one.def().retries_in_process() {
        tracing::warn!(subscriber = name, source, "delayed retries wait in this process: a crash loses them");
    }
}
