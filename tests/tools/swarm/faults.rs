//! Injects the planned faults.

use std::time::{Duration, Instant};

use anyhow::Context;
use dtq_tests::Fault as NetworkFault;
use tokio::time::sleep;

use crate::handlers::{LIST, poison, work};
use crate::ledger::{self, Event, Ledger};
use crate::plan::{Fault, Feature, Kind};
use crate::run::{Run, eventually};
use crate::servers::Servers;

pub(crate) const STEP_BACK: Duration = Duration::from_secs(3600);

/// The duration of faults that need not outlast a timeout.
const BRIEF: Duration = Duration::from_secs(3);

/// The number of slow tasks that are enqueued with the poison task.
const NEIGHBOURS: usize = 20;

impl Run {
    /// Waits for the time of a fault, and returns when it has ended.
    pub(crate) async fn inject(&self, Fault { at, kind, target }: Fault) -> anyhow::Result<()> {
        sleep(at).await;
        // Longer than the time limits of a call and of the next connection together, and than a heartbeat timeout.
        let long = Duration::from_secs(if self.plan.defaults { 20 } else { 8 });
        let queue = self.plan.queues()[target % self.plan.queues().len()];
        match kind {
            Kind::Kill => self.workers[target].lock().await.restart(),
            Kind::Deploy => self.deploy(target).await,
            Kind::Poison => self.poison().await,
            Kind::FrozenWorker => self.freeze_worker(target, long / 2).await,
            Kind::Network => self.disturb(target, long / 2).await,
            Kind::FrozenServer => self.on_servers(move |servers| servers.freeze(target, long)).await,
            Kind::FullServer => self.on_servers(move |servers| servers.restrict(target, "maxmemory", 1, BRIEF)).await,
            Kind::ReadOnlyServer => {
                self.on_servers(move |servers| servers.restrict(target, "min-replicas-to-write", 9, BRIEF)).await
            }
            Kind::Restart => self.on_servers(|servers| servers.restart(BRIEF)).await,
            Kind::Failover => self.on_servers(move |servers| servers.crash_primary(target)).await,
            Kind::SlotMove => self.on_servers(move |servers| servers.move_slot(queue)).await,
            Kind::ClockBack => {
                self.clock.set_back(STEP_BACK);
                Ok(())
            }
            Kind::ClockForward => {
                self.clock.advance(Duration::from_secs(600));
                Ok(())
            }
        }
        .with_context(|| format!("the fault {kind:?} could not be injected"))
    }

    async fn on_servers(
        &self,
        fault: impl FnOnce(&mut Servers) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let mut servers = self.servers.clone().lock_owned().await;
        tokio::task::spawn_blocking(move || fault(&mut servers)).await?
    }

    async fn deploy(&self, target: usize) -> anyhow::Result<()> {
        let mut worker = self.workers[target].lock().await;
        worker.signal("TERM")?;
        eventually(async || worker.exit_status().context("the worker does not stop")).await?;
        worker.restart()
    }

    async fn poison(&self) -> anyhow::Result<()> {
        let max_attempts = self.plan.max_attempts();
        // The key prevents a second poison task if the call is repeated.
        let call = || poison::enqueue().idempotency_key("poison").max_attempts(max_attempts);
        // The queue is paused meanwhile, so that one worker claims the tasks together.
        let queue = self.client.queue("main");
        eventually(async || queue.pause("poison").await).await?;
        self.enqueue(call).await?;
        self.workload.expect("poison/worker_lost".to_owned());
        for n in 0..NEIGHBOURS {
            let key = format!("neighbour-{n}");
            self.enqueue(|| work::enqueue(key.clone(), 1000).max_attempts(max_attempts)).await?;
            self.workload.expect(key);
        }
        eventually(async || queue.resume("poison").await.map(drop)).await
    }

    async fn freeze_worker(&self, target: usize, time: Duration) -> anyhow::Result<()> {
        let worker = self.workers[target].lock().await;
        worker.signal("STOP")?;
        sleep(time).await;
        if self.plan.has(Feature::ReliableLists) {
            self.await_recovery(&worker.name()).await?;
        }
        worker.signal("CONT")
    }

    /// Records when other workers have recovered the values of a frozen one. Gives up if another fault delays them.
    async fn await_recovery(&self, process: &str) -> anyhow::Result<()> {
        let id = ledger::read(&self.folder).into_iter().find_map(|entry| match entry.event {
            Event::Started(id) if entry.process == process => Some(id),
            _ => None,
        });
        let Some(id) = id else { return Ok(()) };
        let mut find_lists = redis::cmd("KEYS");
        find_lists.arg(format!("{{{LIST}}}:processing:dtq-{id}.*"));

        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(6) {
            if self.ask_messages::<Vec<String>>(&find_lists).await.is_ok_and(|lists| lists.is_empty()) {
                Ledger::open(&self.folder, process)?.write(Event::Recovered);
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    async fn disturb(&self, target: usize, time: Duration) -> anyhow::Result<()> {
        let proxy = self.proxies.get(target).context("the worker has no proxy")?;
        proxy.cut();
        proxy.lose_reply_to("FCALL");
        sleep(Duration::from_secs(1)).await;
        proxy.set(NetworkFault::BlackHole);
        sleep(time).await;
        proxy.set(NetworkFault::None);
        Ok(())
    }
}
