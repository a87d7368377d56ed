//! A simulated worker with one slot. It claims, waits, renews, settles and sends heartbeats as a worker with default
//! settings does.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dtq::types::worker::{WorkerId, WorkerInfo};
use dtq::{Client, WorkerConfig};
use dtq_core::store::{Claim, ClaimKind, Heartbeat, Member, Renewal, Settlement, Transition, WaitRequest};
use dtq_core::types::{Delivery, Lease, QueueName, Timestamp};
use tokio::time::sleep;

use crate::ledger::Ledger;

/// How long each task runs.
pub(super) const TASK_TIME: Duration = Duration::from_secs(10);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(8);

/// What all workers have observed.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) claims: usize,
    /// The round trip of each heartbeat.
    pub(super) heartbeats_ms: Vec<f64>,
    /// How long each task was ready before its claim.
    pub(super) pickups_ms: Vec<f64>,
    /// When reclaimed tasks started again.
    pub(super) reclaimed: Vec<Instant>,
}

/// The state that all workers share.
pub(super) struct Fleet {
    pub(super) config: WorkerConfig,
    pub(super) ledger: Arc<Ledger>,
    pub(super) observed: Mutex<Observed>,
}

impl Fleet {
    pub(super) fn observed(&self) -> MutexGuard<'_, Observed> {
        self.observed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct Simulated {
    fleet: Arc<Fleet>,
    client: Client,
    id: WorkerId,
    queue: QueueName,
    pub(super) is_busy: AtomicBool,
    pub(super) started_tasks: AtomicUsize,
}

impl Simulated {
    pub(super) fn new(fleet: Arc<Fleet>, client: Client, queue: QueueName) -> Self {
        Self { fleet, client, id: WorkerId::random(), queue, is_busy: false.into(), started_tasks: 0.into() }
    }

    /// Starts after `delay`, and runs until a call fails.
    pub(super) async fn run(self: Arc<Self>, delay: Duration) -> anyhow::Result<()> {
        sleep(delay).await;
        tokio::try_join!(self.send_heartbeats(), self.claim_tasks()).map(drop)
    }

    async fn claim_tasks(&self) -> anyhow::Result<()> {
        let store = self.client.store();
        let config = &self.fleet.config;
        loop {
            let claim = Claim {
                reclaim_until: Some(Timestamp::MAX),
                ..Claim::new(self.queue.clone(), self.id.clone(), 1, config.lease)
            };
            let mut claimed = store.claim(claim).await?;
            self.fleet.observed().claims += 1;
            if let Some(delivery) = claimed.deliveries.pop() {
                self.execute(delivery).await?;
            } else if !claimed.more {
                let timeout = claimed.next_upkeep.unwrap_or(config.poll).min(config.poll);
                store
                    .wait(WaitRequest {
                        kind: ClaimKind::Tasks,
                        queues: vec![self.queue.clone()],
                        timeout,
                        unknown: Vec::new(),
                    })
                    .await?;
            }
        }
    }

    async fn execute(&self, delivery: Delivery) -> anyhow::Result<()> {
        if delivery.reclaimed {
            self.fleet.observed().reclaimed.push(Instant::now());
        }
        self.fleet.observed().pickups_ms.push((delivery.claimed_at.as_millis() - delivery.ready_at.as_millis()) as f64);
        self.started_tasks.fetch_add(1, Relaxed);
        self.is_busy.store(true, Relaxed);
        tokio::select! {
            () = sleep(TASK_TIME) => {}
            failed = self.keep_renewing(&delivery.lease) => failed?,
        }
        self.is_busy.store(false, Relaxed);
        self.fleet.ledger.mark(serde_json::from_slice(&delivery.payload)?);
        self.client
            .store()
            .settle(vec![Settlement { delivery, transition: Transition::Succeeded { result: None } }])
            .await?;
        Ok(())
    }

    async fn keep_renewing(&self, held: &Lease) -> anyhow::Result<()> {
        let lease = self.fleet.config.lease;
        loop {
            sleep(lease / 4).await;
            self.client.store().renew(Renewal { worker: self.id.clone(), leases: vec![held.clone()], lease }).await?;
        }
    }

    async fn send_heartbeats(&self) -> anyhow::Result<()> {
        loop {
            let is_busy = self.is_busy.load(Relaxed);
            let worker = dtq_tests::with!(
                WorkerInfo::new(self.id.clone()),
                queues = vec![self.queue.clone()],
                running = is_busy.into()
            );
            let sent = Instant::now();
            self.client.store().heartbeat(Heartbeat::new(Member::Worker(worker), HEARTBEAT_TIMEOUT)).await?;
            self.fleet.observed().heartbeats_ms.push(sent.elapsed().as_secs_f64() * 1e3);
            sleep(self.fleet.config.heartbeat).await;
        }
    }
}
