//! Fills the store with 70 minutes of history, so that the incident is visible immediately.
//!
//! This file simulates the workers with a manual clock. It uses the internal store API, which applications do not need.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime};

use dtq::store::outcomes::{CountedFailure, OutcomeReport};
use dtq::types::limits::LimitChanges;
use dtq::types::metrics::AttemptCounts;
use dtq::types::worker::{WorkerId, WorkerInfo};
use dtq::{Client, SqliteOptions, Synchronous};
use dtq_core::internal::clock::{Clock, ManualClock};
use dtq_core::internal::ids::{version_hash, worker_id};
use dtq_core::store::{Claim, Heartbeat, Measurement, Member, Settlement, Transition, sampling};
use dtq_core::types::{Delivery, ErrorKind, Failure};

use crate::shop::{self, BROKEN, CONNECT_TIMEOUT, LOAD, STABLE};

const MINUTES: u64 = 70;
/// The minute when the broken version is deployed.
const DEPLOYMENT: u64 = 39;

/// The length of a simulation step: the time that a failing call takes.
const STEP_SECONDS: u32 = CONNECT_TIMEOUT.as_secs() as u32;

const HOURS: Duration = Duration::from_secs(2 * 3600);

pub(crate) async fn simulate(file: &Path) -> anyhow::Result<()> {
    let clock = ManualClock::starting_at((SystemTime::now() - Duration::from_secs(MINUTES * 60)).into());
    let options = SqliteOptions::default().clock(Clock::Manual(clock.clone())).synchronous(Synchronous::Normal);
    let client = Client::sqlite(file, options)?.acting_as("on-call");
    client.queue("gateway").set_limits(LimitChanges::new().concurrency(12), "the provider's limit").await?;
    client.queue("emails").pause("provider is down").await?;
    let mut worker = start_version(&client, STABLE).await?;
    for minute in 0..MINUTES {
        if minute == DEPLOYMENT {
            worker = start_version(&client, BROKEN).await?;
        }
        for _ in 0..60 / STEP_SECONDS {
            add_load(&client).await?;
            let running = client.store().claim(claim(&worker)?).await?.deliveries;
            sampling::sample_queues(&**client.store()).await?;
            clock.advance(CONNECT_TIMEOUT);
            end_attempts(&client, running, if minute < DEPLOYMENT { STABLE } else { BROKEN }).await?;
        }
    }
    for (queue, _) in LOAD {
        shop::enqueue(&client, queue, 1).await?;
    }
    Ok(())
}

/// Removes the simulated workers once the real ones have registered. A gap would make each version look newly deployed.
pub(crate) async fn remove_workers(client: &Client, real: usize) -> anyhow::Result<()> {
    while client.workers().await?.len() < real + 2 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for simulated in client.workers().await?.iter().filter(|worker| worker.concurrency == 0) {
        client.store().deregister(simulated.id.as_str()).await?;
    }
    Ok(())
}

async fn start_version(client: &Client, version: &str) -> anyhow::Result<WorkerId> {
    let id = worker_id(version);
    let mut worker = WorkerInfo::new(id.clone());
    worker.version = version.into();
    worker.concurrency = 0;
    client.store().heartbeat(Heartbeat::new(Member::Worker(worker), HOURS)).await?;
    Ok(id)
}

/// Adds the load of one step. For healthy queues, only the counts are recorded.
async fn add_load(client: &Client) -> anyhow::Result<()> {
    for (queue, per_minute) in LOAD {
        let tasks = shop::arrivals(per_minute, STEP_SECONDS);
        if ["gateway", "emails"].contains(&queue) {
            shop::enqueue(client, queue, tasks).await?;
            continue;
        }
        let retried = u64::from(queue == "webhooks" && fastrand::u8(..10) == 0);
        let mut counts =
            dtq_core::build!(AttemptCounts { succeeded: tasks as u64, retried, ..AttemptCounts::default() });
        for _ in 0..tasks {
            counts.waits.record(Duration::from_millis(fastrand::u64(..20)));
            counts.durations.record(Duration::from_millis(fastrand::u64(100..1500)));
        }
        client.store().add_to_series(&queue.parse()?, Measurement::Counts([("work".into(), counts)].into())).await?;
    }
    Ok(())
}

fn claim(worker: &WorkerId) -> anyhow::Result<Claim> {
    Ok(Claim { accepts_suspect: true, ..Claim::new("gateway".parse()?, worker.clone(), 12, HOURS) })
}

/// Settles and counts gateway calls.
async fn end_attempts(client: &Client, running: Vec<Delivery>, version: &str) -> anyhow::Result<()> {
    let mut by_task = BTreeMap::<String, AttemptCounts>::new();
    let mut outcomes = OutcomeReport::default();
    let mut settlements = Vec::new();
    for delivery in running {
        let counts = by_task.entry(delivery.task.clone()).or_default();
        let failure = shop::gateway_error(version).map(|error| Failure::new(ErrorKind::Error, error));
        counts.waits.record(delivery.claimed_at.since(delivery.ready_at));
        counts.durations.record(if failure.is_some() { CONNECT_TIMEOUT } else { Duration::from_millis(300) });
        match &failure {
            Some(failure) => outcomes.add_failure(CountedFailure::new(&delivery.task, &version_hash(version), failure)),
            None => outcomes.add_successes(&delivery.task, &version_hash(version), 1),
        }
        let is_last = delivery.policy.is_last_attempt(delivery.lease.attempt);
        let (count, transition) = match failure {
            None => (&mut counts.succeeded, Transition::Succeeded { result: None }),
            Some(failure) if is_last => (&mut counts.failed, Transition::Failed { failure }),
            Some(failure) => (&mut counts.retried, Transition::Retry { delay: Duration::from_secs(2), failure }),
        };
        *count += 1;
        settlements.push(Settlement { delivery, transition });
    }
    client.store().settle(settlements).await?;
    outcomes.send(&**client.store(), &"gateway".parse()?).await?;
    Ok(client.store().add_to_series(&"gateway".parse()?, Measurement::Counts(by_task)).await?)
}
