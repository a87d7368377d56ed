//! Injects the planned faults, and records in the ledger when they happened.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dtq_tests::{Fault as NetworkFault, Proxy};
use tokio::time::sleep;

use crate::database::Database;
use crate::fleet::Member;
use crate::handlers::{LIST, poison, simple};
use crate::ledger::{Event, Ledger, SECOND, now};
use crate::plan::{Durability, Fault, Feature, Kind, Store, WORKERS};
use crate::run::{Run, eventually};
use crate::servers::Servers;

pub(crate) const JUMP_BACK: Duration = Duration::from_secs(3600);

/// The queues that get a poison task.
pub(crate) const POISONED_QUEUES: [&str; 2] = ["main", "other"];

/// The number of slow tasks that are enqueued with the poison task.
const NEIGHBOURS: usize = 20;

impl Run {
    /// Waits for the time of a fault, and returns when it has ended.
    pub(crate) async fn inject(&self, Fault { at, kind, target, lasts }: Fault) -> anyhow::Result<()> {
        sleep(at).await;
        let member = match kind {
            Kind::KillProducer | Kind::FrozenProducer | Kind::ProducerNetwork => &self.producer,
            _ => &self.workers[target % WORKERS],
        };
        let tags = [self.plan.queues(), vec!["@fleet"]].concat();
        let (tag, is_back) = (tags[target % tags.len()], target / tags.len() % 2 == 1);
        let durability = self.plan.durability;
        match kind {
            Kind::Kill | Kind::KillProducer | Kind::Deploy => self.replace(member, kind, lasts).await,
            Kind::FrozenWorker | Kind::FrozenProducer => self.freeze(member, kind, lasts).await,
            Kind::Poison => self.poison().await,
            Kind::Network | Kind::ProducerNetwork | Kind::Refusal | Kind::Latency | Kind::TornReply => {
                self.disturb(member, kind, lasts).await
            }
            Kind::FrozenServer => self.on_servers(kind, move |store| store.freeze(target, lasts)).await,
            Kind::FullServer => self.on_servers(kind, move |store| store.fill(target, lasts)).await,
            Kind::ReadOnlyServer => self.on_servers(kind, move |store| store.reject_writes(target, lasts)).await,
            Kind::Restart => self.on_servers(kind, move |store| store.restart(lasts)).await,
            Kind::PowerLoss => self.on_servers(kind, move |store| store.lose_power(durability, lasts)).await,
            Kind::Failover => self.on_servers(kind, move |store| store.crash_primary(target % WORKERS)).await,
            Kind::LossyFailover => self.on_servers(kind, move |store| store.fail_over_with_loss(tag, lasts)).await,
            Kind::SlotMove => self.on_servers(kind, move |store| store.move_slot(tag, is_back, lasts)).await,
            Kind::ClockBack => {
                let from = now();
                self.clock.set_back(JUMP_BACK);
                self.ledger.fault(kind, "", from);
                Ok(())
            }
            Kind::ClockForward => {
                self.advance_clock(Duration::from_secs(600));
                Ok(())
            }
            // These are not in the ledger, so they excuse nothing.
            Kind::LargeTransaction => self.caller().commit_many_calls(Database::get()?).await,
            Kind::OldSnapshot => Database::get()?.hold_snapshot(lasts).await,
            Kind::SlowFlush => Database::get()?.slow_down_flushes(lasts).await,
            Kind::Upgrade => {
                let script = self.client.store().schema().context("the store has no schema")?.script(&[]);
                let upgrade = script.replace("OR _lacks_functions THEN", "OR true THEN");
                Database::get()?.run(&format!("SET LOCAL ROLE jobs; {upgrade}")).await
            }
            Kind::Stall => Ok(()),
        }
        .with_context(|| format!("during the fault {kind:?}"))
    }

    pub(crate) fn advance_clock(&self, by: Duration) {
        let from = now();
        self.clock.advance(by);
        self.ledger.fault(Kind::ClockForward, "", from);
    }

    async fn on_servers(
        &self,
        kind: Kind,
        fault: impl FnOnce(&mut Servers) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let mut servers = self.servers.clone().lock_owned().await;
        let from = match (kind, self.plan.durability) {
            (Kind::PowerLoss, Durability::None) => 0,
            // The server postpones its writes to the file while a sync is in progress.
            (Kind::PowerLoss, _) => now() - SECOND,
            _ => now(),
        };
        tokio::task::spawn_blocking(move || fault(&mut servers)).await??;
        self.ledger.fault(kind, "", from);
        Ok(())
    }

    /// Ends a process, and starts the next one after `down`.
    async fn replace(&self, member: &Member, kind: Kind, down: Duration) -> anyhow::Result<()> {
        let mut process = member.process.lock().await;
        process.supervise(&self.plan)?;
        let from = now();
        if kind == Kind::Deploy {
            process.signal("TERM")?;
            process.wait(&self.plan).await?;
        }
        process.kill()?;
        self.ledger.fault(kind, &process.name(), from);
        sleep(down).await;
        process.start()
    }

    /// The task records the fault itself, whenever it aborts a worker.
    async fn poison(&self) -> anyhow::Result<()> {
        let caller = self.caller();
        // The queue is paused meanwhile, so that one worker claims the tasks together.
        let queue = self.client.queue("main");
        eventually(async || queue.pause("poison").await).await?;
        for n in 0..NEIGHBOURS {
            let key = format!("neighbour-{n}");
            caller.submit(&key, || simple::enqueue(key.clone(), 1000)).await?;
        }
        for name in POISONED_QUEUES {
            // The key prevents a further poison task if the call is repeated.
            let call = || poison::enqueue().queue(name).idempotency_key(caller.idempotency("poison"));
            caller.submit(&format!("poison-{name}/worker_lost"), call).await?;
        }
        eventually(async || queue.resume("poison").await.map(drop)).await
    }

    async fn freeze(&self, member: &Member, kind: Kind, time: Duration) -> anyhow::Result<()> {
        let process = member.process.lock().await;
        let (name, from) = (process.name(), now());
        process.signal("STOP")?;
        sleep(time).await;
        if self.plan.has(Feature::ReliableLists) {
            self.await_recovery(&name).await?;
        }
        process.signal("CONT")?;
        // If the process has held SQLite's write lock, the blocked workers have recorded their own stalls.
        self.ledger.fault(kind, &name, from);
        Ok(())
    }

    /// Records when other workers have recovered the values of a frozen one. Gives up if another fault delays them.
    async fn await_recovery(&self, process: &str) -> anyhow::Result<()> {
        let id = self.ledger.read(|entries| {
            entries.iter().find_map(|entry| match &entry.event {
                Event::Started(id) if entry.process == process => Some(id.clone()),
                _ => None,
            })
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

    async fn disturb(&self, member: &Member, kind: Kind, time: Duration) -> anyhow::Result<()> {
        let proxy = member.proxy.as_ref().context("the process has no proxy")?.lock().await;
        let from = now();
        match kind {
            Kind::Refusal => proxy.set(NetworkFault::Refuse),
            Kind::Latency => proxy.set(NetworkFault::Delay(Duration::from_millis(150))),
            Kind::TornReply => {
                proxy.tear_next_reply();
                await_reply(&proxy).await?;
            }
            _ => {
                proxy.cut();
                proxy.lose_reply_to(if self.plan.store == Store::Postgres { "CALL" } else { "FCALL" });
                await_reply(&proxy).await?;
                // The process connects again meanwhile.
                sleep(Duration::from_millis(500)).await;
                proxy.set(NetworkFault::BlackHole);
            }
        }
        sleep(time).await;
        proxy.set(NetworkFault::None);
        self.ledger.fault(kind, &member.name, from);
        Ok(())
    }
}

/// Waits until the proxy has torn or lost a reply.
async fn await_reply(proxy: &Proxy) -> anyhow::Result<()> {
    eventually(async || {
        ensure!(!proxy.is_trap_set(), "the process makes no calls");
        Ok(())
    })
    .await
}
